{{- $name := include "kvorum.name" . }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "kvorum.labels" $ | nindent 4 }}
spec:
  clusterIP: None # A headless Service gives each pod a stable DNS name.
  publishNotReadyAddresses: true # Nodes must reach each other while they start and terminate.
  selector: {app: {{ $name }}}
  ports:
    - {name: native, port: 7401}
    - {name: admin, port: 7490}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-ready
  labels: {{- include "kvorum.labels" $ | nindent 4 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector: {app: {{ $name }}}
  ports:
    # Service meshes and load balancers take a port that is named http for plaintext.
    - {name: {{ eq .Values.tls.mode "disabled" | ternary "http" "https" }}, port: 7480}
    - {name: dynamodb, port: 8000}
