{{- $name := include "kvorum.name" . }}
{{- $backup := .Values.backup }}
{{- if $backup.enabled }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-backup
  labels: {{- include "kvorum.labels" $ | nindent 4 }}
spec:
  replicas: 1
  strategy: {type: Recreate} # Only one process at a time can write to a backup location.
  selector:
    matchLabels: {app: {{ $name }}-backup}
  template:
    metadata:
      labels:
        app: {{ $name }}-backup
        {{- include "kvorum.labels" . | nindent 8 }}
    spec:
      {{- $command := list "kvorum" "backup" (include "kvorum.backupLocation" .) "--continuous" (print "--keep=" $backup.keep) }}
      {{- include "kvorum.backupPod" (dict "source" . "cluster" . "command" $command) | nindent 6 }}
{{- if not $backup.url }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}-backup
  labels: {{- include "kvorum.labels" $ | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
spec: {{- include "kvorum.claim" $backup.storage | nindent 2 }}
{{- end }}
{{- end }}
