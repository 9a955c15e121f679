{{- $name := include "kvorum.name" . }}
{{- with .Values.monitoring.podMonitor }}
{{- if .enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels: {{ merge (dict) .labels (include "kvorum.labels" $ | fromYaml) | toJson }}
spec:
  jobLabel: app.kubernetes.io/name # The alert rules and the dashboard expect the job "kvorum".
  selector:
    matchLabels: {app: {{ $name }}}
  podMetricsEndpoints:
    - port: admin
      interval: {{ .interval }}
      {{- if ne $.Values.tls.mode "disabled" }}
      scheme: https
      tlsConfig:
        ca:
          secret: {name: {{ $name }}-user-prometheus, key: ca.pem}
      basicAuth:
        username: {name: {{ $name }}-user-prometheus, key: username}
        password: {name: {{ $name }}-user-prometheus, key: password}
      {{- end }}
{{- end }}
{{- end }}
