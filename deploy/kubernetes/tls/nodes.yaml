# Each time a pod starts, an init container issues the node's certificate from cluster.pem. The
# certificate covers the Service names and the pod's address, so that HTTPS clients and Prometheus
# can verify it. Only that init container mounts cluster.pem, so the node never sees the CA's key.
- op: add
  path: /spec/template/spec/volumes/-
  value: {name: cluster-file, secret: {secretName: kvorum-tls, defaultMode: 0440}}
- op: add
  path: /spec/template/spec/volumes/-
  value: {name: node-file, emptyDir: {medium: Memory}}

# The supervisor and `kubectl exec` connect to the cluster with the node's file.
- op: add
  path: /spec/template/spec/containers/0/env/-
  value: {name: KVORUM_SECURE, value: /run/kvorum/$(POD_NAME).pem}
- op: add
  path: /spec/template/spec/containers/0/volumeMounts/-
  value: {name: node-file, mountPath: /run/kvorum, readOnly: true}
- op: add
  path: /spec/template/spec/containers/0/command/-
  value: --secure=/run/kvorum/$(POD_NAME).pem

- op: add
  path: /spec/template/spec/initContainers/0
  value:
    name: certificate
    image: kvorum
    workingDir: /run/kvorum # The command writes POD_NAME.pem into its working directory.
    command:
      - kvorum
      - secure
      - node
      - $(POD_NAME)
      - /etc/kvorum-tls/cluster.pem
      - --host=$(POD_IP)
      - --host=$(POD_NAME).kvorum
      - --host=$(POD_NAME).kvorum.$(POD_NAMESPACE).svc
      - --host=kvorum-ready
      - --host=kvorum-ready.$(POD_NAMESPACE)
      - --host=kvorum-ready.$(POD_NAMESPACE).svc
      # Add the names of your ingress or load balancer here, if it passes TLS through.
    env:
      - name: POD_NAME
        valueFrom: {fieldRef: {fieldPath: metadata.name}}
      - name: POD_NAMESPACE
        valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
      - name: POD_IP
        valueFrom: {fieldRef: {fieldPath: status.podIP}}
    volumeMounts:
      - {name: cluster-file, mountPath: /etc/kvorum-tls, readOnly: true}
      - {name: node-file, mountPath: /run/kvorum}

# The health endpoints need no credentials, and the kubelet does not verify certificates.
- {op: add, path: /spec/template/spec/containers/0/startupProbe/httpGet/scheme, value: HTTPS}
- {op: add, path: /spec/template/spec/containers/0/livenessProbe/httpGet/scheme, value: HTTPS}
- {op: add, path: /spec/template/spec/containers/0/readinessProbe/httpGet/scheme, value: HTTPS}
