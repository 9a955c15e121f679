{{- $name := include "kvorum.name" . }}
{{- /* kubectl can neither change a Job nor run it again, so other values need another name. */}}
{{- $hash := list .Values .Chart.Version | toJson | sha256sum | trunc 8 }}
{{- $job := printf "%s-%s" (print $name "-bootstrap" | trunc 54) $hash }}
{{- define "kvorum.hook" -}}
labels:
  app: {{ include "kvorum.name" . }}-bootstrap
  {{- include "kvorum.labels" . | nindent 2 }}
annotations:
  helm.sh/hook: pre-install,pre-upgrade
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-bootstrap
  {{- include "kvorum.hook" . | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-bootstrap
  {{- include "kvorum.hook" . | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [persistentvolumeclaims, pods], verbs: [list]}
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ $name }}], verbs: [get, patch]}
  - {apiGroups: [batch], resources: [jobs], verbs: [deletecollection]}
  # Compatibility with 0.9.0: the Job patches the Lease if it runs the image of that release.
  - {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [{{ $name }}], verbs: [get, patch]}
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, patch]
    resourceNames:
      - {{ $name }}-cluster
      {{- range $user, $_ := include "kvorum.users" . | fromJson }}
      - {{ $name }}-user-{{ $user }}
      {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-bootstrap
  {{- include "kvorum.hook" . | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-bootstrap}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-bootstrap}
---
# Creates the Secrets, and applies a changed size. A wrong image or value fails here, before any node is restarted.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $job }}
  {{- include "kvorum.hook" . | nindent 2 }}
    helm.sh/hook-weight: "1"
spec:
  backoffLimit: 1
  template:
    metadata:
      labels: {app: {{ $name }}-bootstrap}
    spec:
      {{- include "kvorum.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}-bootstrap
      restartPolicy: Never
      containers:
        - name: bootstrap
          {{- include "kvorum.container" . | nindent 10 }}
          command:
            - python
            - -m
            - kvorum.kubernetes
            - bootstrap
            - {{ $name }}
            - --replicas={{ include "kvorum.initialReplicas" . }}
            {{- if .Values.autoscaling.enabled }}
            - --autoscaled
            {{- end }}
            {{- if .Release.IsUpgrade }}
            - --helm-upgrade
            {{- end }}
            - --job={{ $job }}
            - --engine={{ .Values.engine }}
            - --tls={{ .Values.tls.mode }}
            - --partitions={{ .Values.partitions }}
            - {{ print "--users=" (include "kvorum.users" .) | quote }}
            {{- range $setting, $_ := .Values.settings }}
            - --setting={{ $setting }}
            {{- end }}
          env:
            {{- include "kvorum.podVariables" . | nindent 12 }}
            {{- include "kvorum.settings" . | indent 12 }}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {cpu: 1, memory: 512Mi}
