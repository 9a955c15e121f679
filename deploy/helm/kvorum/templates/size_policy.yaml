{{- $name := include "kvorum.name" . }}
{{- $wanted := ternary .Values.sizePolicy .Values.zones.readFromNodes (kindIs "bool" .Values.sizePolicy) }}
{{- if and $wanted (semverCompare ">=1.30-0" .Capabilities.KubeVersion.Version) }}
{{- $policy := printf "%s.%s.size" .Release.Namespace $name | quote }}
{{- $job := printf "system:serviceaccount:%s:%s-bootstrap" .Release.Namespace $name }}
# Replacing the StatefulSet resets its size to 1, because the chart does not render the size. The
# pods would undo that, but only after all except one had begun to terminate.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $policy }}
  labels: {{- include "kvorum.labels" . | nindent 4 }}
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace }}}
    resourceRules: # kubectl scale and autoscalers use a subresource, which does not match.
      - {apiGroups: [apps], apiVersions: [v1], resources: [statefulsets], resourceNames: [{{ $name }}], operations: [UPDATE]}
  validations:
    - expression: >-
        object.spec.replicas != 1 || oldObject.spec.replicas == 1
        || request.userInfo.username == {{ quote $job }}
      message: >-
        This would reset the kvorum cluster to one pod. Apply the chart without Helm's --force or
        --force-replace, Argo CD's Replace=true, or kubectl replace. To change the size, use kubectl scale.
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $policy }}
  labels: {{- include "kvorum.labels" . | nindent 4 }}
spec:
  policyName: {{ $policy }}
  validationActions: [Deny]
{{- end }}
