{{/*
The replica count that a release from chart 0.2.0 must keep rendering, or nothing.

That chart rendered spec.replicas, except in the first revision of an autoscaled release. Without
server-side apply, Helm resets a field that leaves the manifest, and no hook can prevent that. All
pods but the first would be deleted.
*/}}
{{- define "kvorum.legacySize" -}}
{{- $name := include "kvorum.name" . }}
{{- with $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $previous := dig "metadata" "annotations" dict $live }}
{{- $needsField := not (hasKey $previous "kvorum/initial-replicas") }}
{{- range $live.metadata.managedFields }}
{{- if and (eq .operation "Apply") (dig "fieldsV1" "f:spec" "f:template" "f:spec" "" .) }}
{{- $needsField = false }}
{{- end }}
{{- end }}
{{- if and $needsField (eq $.Release.Revision 2) (lookup "autoscaling/v2" "HorizontalPodAutoscaler" $.Release.Namespace $name | dig "metadata" "annotations" "meta.helm.sh/release-name" "") }}
{{- $needsField = false }}
{{- end }}
{{- if or $needsField (hasKey $previous "kvorum/renders-replicas") }}
{{- $keepsSize := or $.Values.autoscaling.enabled (eq (get $previous "kvorum/replicas") (toString $.Values.replicas)) }}
{{- ternary $live.spec.replicas $.Values.replicas $keepsSize }}
{{- end }}
{{- end }}
{{- end }}
