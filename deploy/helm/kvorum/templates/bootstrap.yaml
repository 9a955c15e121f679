{{- $name := include "kvorum.name" . }}
{{- define "kvorum.hook" -}}
name: {{ include "kvorum.name" . }}-bootstrap
labels: {{- include "kvorum.labels" . | nindent 2 }}
annotations:
  helm.sh/hook: pre-install,pre-upgrade
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "kvorum.hook" . | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "kvorum.hook" . | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [list]}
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
metadata: {{- include "kvorum.hook" . | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-bootstrap}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-bootstrap}
---
# Creates the Secrets. A wrong image or setting fails here, before any node is restarted.
apiVersion: batch/v1
kind: Job
metadata: {{- include "kvorum.hook" . | nindent 2 }}
    helm.sh/hook-weight: "1"
spec:
  backoffLimit: 1
  template:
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
            - --replicas={{ ternary .Values.autoscaling.minReplicas .Values.replicas .Values.autoscaling.enabled }}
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
