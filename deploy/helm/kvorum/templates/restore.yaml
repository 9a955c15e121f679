{{- with .Values.restore }}
{{- if .into }}
{{- $target := dict "Values" $.Values "Release" (dict "Name" .into "Namespace" $.Release.Namespace) }}
{{- if $.Release.IsUpgrade }}
{{- fail "restore.into is only for `helm template`. See 'Restore a backup' in docs/operate/kubernetes.md." }}
{{- end }}
# Restores the backup of this release into another release.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "kvorum.name" $target }}-restore
  labels: {{- include "kvorum.labels" $target | nindent 4 }}
spec:
  backoffLimit: 2 # A repeated restore duplicates nothing.
  template:
    spec:
      restartPolicy: Never
      {{- $command := concat (list "kvorum" "restore" (include "kvorum.backupLocation" $)) (.options | default list) }}
      {{- include "kvorum.backupPod" (dict "source" $ "cluster" $target "command" $command) | nindent 6 }}
{{- end }}
{{- end }}
