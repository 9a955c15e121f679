{{- $name := include "kvorum.name" . }}
{{- $tls := ne .Values.tls.mode "disabled" }}
{{- $scheme := ternary "HTTPS" "HTTP" $tls }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "metadata" "annotations" dict }}
{{- if or (hasKey $live "kvorum/renders-replicas") (and (hasKey $live "kvorum/replicas") (not (hasKey $live "kvorum/initial-replicas"))) }}
{{- fail "The StatefulSet was created by chart 0.2.0, so this upgrade could delete all pods but the first. See 'Upgrade with all pods stopped' in docs/operate/kubernetes.md." }}
{{- end }}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,51}$" $name) }}
{{- fail (printf "The name %s must begin with a letter, and have no dots and at most 52 characters. Choose another release name." $name) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "kvorum.labels" . | nindent 4 }}
  annotations: # The first pod and the next upgrade read these.
    kvorum/replicas: {{ quote .Values.replicas }}
    kvorum/engine: {{ quote .Values.engine }}
    kvorum/initial-replicas: {{ include "kvorum.initialReplicas" . | quote }}
spec:
  serviceName: {{ $name }}
  # The first pod and the Job set the size, so that a rollback or a sync never changes it.
  podManagementPolicy: Parallel # Adding or removing nodes together moves less data.
  selector:
    matchLabels: {app: {{ $name }}}
  template:
    metadata:
      labels:
        app: {{ $name }}
        {{- include "kvorum.labels" . | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "kvorum.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}
      # One week, because a node that leaves must first transfer its data. A restart takes seconds.
      terminationGracePeriodSeconds: 604800
      # As process 1, the supervisor would miss a signal that arrives while it is starting.
      shareProcessNamespace: true
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: {{ $name }}}
      affinity: # A second spread constraint would have no effect on machines without a zone.
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: {{ $name }}}
      {{- if $tls }}
      initContainers:
        # Only this container mounts cluster.pem, so the node never sees the CA's key.
        - name: certificate
          {{- include "kvorum.container" . | nindent 10 }}
          workingDir: /run/kvorum
          command:
            - kvorum
            - secure
            - node
            - $(POD_NAME)
            - /etc/kvorum-tls/cluster.pem
            - --host=$(POD_IP)
            {{- range $host := list (print "$(POD_NAME)." $name) (print $name "-ready") }}
            {{- range list "" ".$(POD_NAMESPACE)" ".$(POD_NAMESPACE).svc" ".$(POD_NAMESPACE).svc.cluster.local" }}
            - --host={{ $host }}{{ . }}
            {{- end }}
            {{- end }}
            {{- range .Values.tls.extraHosts }}
            - {{ print "--host=" . | quote }}
            {{- end }}
          env: {{- include "kvorum.podVariables" . | nindent 12 }}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: cluster-file, mountPath: /etc/kvorum-tls, readOnly: true}
            - {name: node-file, mountPath: /run/kvorum}
      {{- end }}
      containers:
        - name: node
          {{- include "kvorum.container" . | nindent 10 }}
          command:
            - python
            - -m
            - kvorum.kubernetes
            - node
            - {{ print "--users=" (include "kvorum.users" .) | quote }}
            {{- with .Values.engine }}
            - --engine={{ . }}
            {{- end }}
            - --http=[$(POD_IP)]:7480 # The brackets are needed for IPv6 and allowed for IPv4.
            - --admin=[$(POD_IP)]:7490
            - --dynamodb=[$(POD_IP)]:8000
            - --log-json
            {{- if $tls }}
            - --secure=$(KVORUM_SECURE)
            {{- end }}
            {{- if ne .Values.tls.mode "required" }}
            - --allow-insecure-network
            {{- end }}
          env:
            {{- include "kvorum.podVariables" . | nindent 12 }}
            - {name: KVORUM_NODES, value: {{ include "kvorum.seeds" . | quote }}}
            {{- if $tls }}
            - {name: KVORUM_SECURE, value: /run/kvorum/$(POD_NAME).pem}
            {{- end }}
            {{- include "kvorum.settings" . | indent 12 }}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kvorum}
            - {name: topology, mountPath: /etc/kvorum, readOnly: true}
            {{- if $tls }}
            - {name: node-file, mountPath: /run/kvorum, readOnly: true}
            {{- end }}
          ports:
            - {name: native, containerPort: 7401}
            - {name: http, containerPort: 7480}
            - {name: admin, containerPort: 7490}
            - {name: dynamodb, containerPort: 8000}
          startupProbe: # Allows a week, because a node may convert its store before it listens.
            httpGet: {path: /health/live, port: admin, scheme: {{ $scheme }}}
            periodSeconds: 2
            failureThreshold: 302400
            terminationGracePeriodSeconds: 60 # Otherwise the pod's one week would apply.
          livenessProbe:
            httpGet: {path: /health/live, port: admin, scheme: {{ $scheme }}}
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 60
          readinessProbe:
            httpGet: {path: /health/ready, port: admin, scheme: {{ $scheme }}}
            periodSeconds: 5
            timeoutSeconds: 5
      volumes:
        - name: topology
          secret:
            secretName: {{ $name }}-cluster
            defaultMode: 0440
            items: [{key: topology.json, path: topology.json}]
        {{- if $tls }}
        {{- include "kvorum.clusterFileVolume" . | nindent 8 }}
        - {name: node-file, emptyDir: {medium: Memory}}
        {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {{- include "kvorum.claim" .Values.storage | nindent 8 }}
