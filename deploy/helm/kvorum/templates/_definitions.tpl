{{/* The name of the StatefulSet, and the prefix of all other names. */}}
{{- define "kvorum.name" -}}
{{ .Release.Name }}{{ if not (contains "kvorum" .Release.Name) }}-kvorum{{ end }}
{{- end }}

{{- define "kvorum.labels" -}}
app.kubernetes.io/name: kvorum
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "kvorum.seeds" -}}
{{- $name := include "kvorum.name" . -}}
{{ range until 3 }}{{ if . }},{{ end }}{{ $name }}-{{ . }}.{{ $name }}.{{ $.Release.Namespace }}.svc:7401{{ end }}
{{- end }}

{{/* The users as JSON, including the one that reads metrics. A cluster without TLS has none. */}}
{{- define "kvorum.users" -}}
{{- if eq .Values.tls.mode "disabled" }}{}
{{- else }}{{ merge (dict "prometheus" (dict "monitor" true)) (.Values.users | default dict) | toJson }}
{{- end }}
{{- end }}

{{/* Takes a list of the values and the name of a security context. */}}
{{- define "kvorum.securityContext" -}}
{{- if not (hasKey (first .) (last .)) }}
{{- fail (printf "The value %s is missing. Upgrade with --reset-then-reuse-values instead of --reuse-values, and do not set it to null." (last .)) }}
{{- end -}}
{{ get (first .) (last .) | toJson }}
{{- end }}

{{- define "kvorum.initialReplicas" -}}
{{ ternary .Values.autoscaling.minReplicas .Values.replicas .Values.autoscaling.enabled }}
{{- end }}

{{/* The fields that all pods have. */}}
{{- define "kvorum.pod" -}}
enableServiceLinks: false
securityContext: {{ include "kvorum.securityContext" (list .Values "podSecurityContext") }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $field := list "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $field }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{/* The fields that all containers have. */}}
{{- define "kvorum.container" -}}
image: "{{ required "Set image.repository to the image that you have built from deploy/Containerfile." .Values.image.repository }}:{{ .Values.image.tag }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext: {{ include "kvorum.securityContext" (list .Values "securityContext") }}
{{- end }}

{{- define "kvorum.podVariables" -}}
- {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
- {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
- {name: POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
- {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
{{- end }}

{{- define "kvorum.settings" -}}
{{- $settings := .Values.settings | default dict | deepCopy }}
{{- if ne .Values.tls.mode "required" }}
{{- /* Without authentication, a node refuses a Host header that could be a public name. */}}
{{- $name := include "kvorum.name" . }}
{{- $pod := print "$(POD_NAME)." $name }}
{{- $hosts := list (print $name "-ready." .Release.Namespace) (print $name "." .Release.Namespace) $pod (print $pod "." .Release.Namespace) (get $settings "http_hosts") }}
{{- range .Values.tls.extraHosts }}
{{- if regexMatch "^[A-Za-z0-9_.-]+$" . }}{{ $hosts = append $hosts . }}{{ end }}
{{- end }}
{{- $_ := set $settings "http_hosts" (compact $hosts | join ",") }}
{{- end }}
{{- range $setting, $value := $settings }}
- name: KVORUM_{{ upper $setting }}
  {{- /* Helm reads numbers as floats, and would print large ones with an exponent. */}}
  value: {{ kindIs "string" $value | ternary $value (int64 $value) | quote }}
{{- end }}
{{- end }}

{{- define "kvorum.clusterFileVolume" -}}
- name: cluster-file
  secret:
    secretName: {{ include "kvorum.name" . }}-cluster
    defaultMode: 0440
    items: [{key: cluster.pem, path: cluster.pem}]
{{- end }}

{{- define "kvorum.claim" -}}
accessModes: [ReadWriteOnce]
resources: {requests: {storage: {{ .size }}}}
{{- with .className }}
storageClassName: {{ quote . }}
{{- end }}
{{- end }}
