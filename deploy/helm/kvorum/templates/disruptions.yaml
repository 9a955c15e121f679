{{- $name := include "kvorum.name" . }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "kvorum.labels" $ | nindent 4 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow # An evicted pod still waits if its node is needed.
  selector:
    matchLabels: {app: {{ $name }}}
---
# Terminating pods take turns with this Lease, so that only one node stops at a time. It also records
# that the cluster exists, so it is kept together with the volumes. Under Argo CD, which does not
# sync Leases, the pods create it.
apiVersion: coordination.k8s.io/v1
kind: Lease
metadata:
  name: {{ $name }}
  labels:
    app: {{ $name }}
    {{- include "kvorum.labels" . | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
