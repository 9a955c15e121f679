{{- $name := include "kvorum.name" . }}
{{- with .Values.autoscaling }}
{{- if .enabled }}
{{- if gt (int .minReplicas) (int .maxReplicas) }}
{{- fail "autoscaling.minReplicas must not exceed autoscaling.maxReplicas." }}
{{- end }}
{{- if gt (mul .maxReplicas 10) (int64 $.Values.partitions) }}
{{- fail "autoscaling.maxReplicas must not exceed a tenth of partitions, or the nodes would get uneven shares of the data." }}
{{- end }}
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ $name }}
  labels: {{- include "kvorum.labels" $ | nindent 4 }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: {{ $name }}}
  minReplicas: {{ .minReplicas }}
  maxReplicas: {{ .maxReplicas }}
  metrics: # Do not add CPU use. Rebalancing raises it, so each step would cause another.
    - type: Pods
      pods:
        metric: {name: kvorum_load_ratio}
        target: {type: AverageValue, averageValue: "1"}
  behavior:
    scaleUp:
      stabilizationWindowSeconds: {{ .scaleUp.afterSeconds }}
      policies:
        - {type: Pods, value: {{ .scaleUp.pods }}, periodSeconds: {{ .scaleUp.periodSeconds }}}
    scaleDown:
      selectPolicy: {{ ternary "Max" "Disabled" .scaleDown.enabled }}
      stabilizationWindowSeconds: {{ .scaleDown.afterSeconds }}
      policies:
        - {type: Pods, value: {{ .scaleDown.pods }}, periodSeconds: {{ .scaleDown.periodSeconds }}}
{{- end }}
{{- end }}
