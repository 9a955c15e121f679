{{- $name := include "kvorum.name" . }}
{{- $tls := ne .Values.tls.mode "disabled" }}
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
      {{- include "kvorum.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      {{- with $backup.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      containers:
        - name: backup
          {{- include "kvorum.container" . | nindent 10 }}
          command:
            - kvorum
            - backup
            - {{ $backup.url | default "/var/lib/kvorum/backup" | quote }}
            - --continuous
            - --keep={{ $backup.keep }}
          env:
            - {name: KVORUM_NODES, value: {{ include "kvorum.seeds" . | quote }}}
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
          persistentVolumeClaim: {claimName: {{ $name }}-backup}
          {{- end }}
        {{- if $tls }}
        {{- include "kvorum.clusterFileVolume" . | nindent 8 }}
        {{- end }}
        {{- with $backup.keySecret }}
        - name: key
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
        {{- end }}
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
