{{- define "kvorum.backupLocation" -}}
{{ .Values.backup.url | default "/var/lib/kvorum/backup" }}
{{- end }}

{{/* A pod that runs .command with the backup of the release .source and the nodes of the release .cluster. */}}
{{- define "kvorum.backupPod" -}}
{{- $tls := ne .source.Values.tls.mode "disabled" }}
{{- $backup := .source.Values.backup }}
{{- include "kvorum.pod" .source }}
automountServiceAccountToken: false
{{- with $backup.serviceAccountName }}
serviceAccountName: {{ quote . }}
{{- end }}
containers:
  - name: backup
    {{- include "kvorum.container" .source | nindent 4 }}
    command: {{ toJson .command }}
    env:
      - {name: KVORUM_NODES, value: {{ include "kvorum.seeds" .cluster | quote }}}
      {{- if $tls }}
      - {name: KVORUM_SECURE, value: /etc/kvorum-tls/cluster.pem}
      {{- end }}
      {{- if $backup.keySecret }}
      - {name: KVORUM_BACKUP_KEY_FILE, value: /etc/kvorum-backup/backup.key}
      {{- end }}
    {{- with $backup.credentialsSecret }}
    envFrom:
      - secretRef: {name: {{ quote . }}}
    {{- end }}
    resources: {{ toJson $backup.resources }}
    volumeMounts:
      - {name: backup, mountPath: /var/lib/kvorum}
      {{- if $tls }}
      - {name: cluster-file, mountPath: /etc/kvorum-tls, readOnly: true}
      {{- end }}
      {{- if $backup.keySecret }}
      - {name: key, mountPath: /etc/kvorum-backup, readOnly: true}
      {{- end }}
volumes:
  - name: backup
    {{- if $backup.url }}
    emptyDir: {}
    {{- else }}
    persistentVolumeClaim: {claimName: {{ include "kvorum.name" .source }}-backup}
    {{- end }}
  {{- if $tls }}
  {{- include "kvorum.clusterFileVolume" .cluster | nindent 2 }}
  {{- end }}
  {{- with $backup.keySecret }}
  - name: key
    secret: {secretName: {{ quote . }}, defaultMode: 0440}
  {{- end }}
{{- end }}
