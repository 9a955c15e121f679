# The backup job authenticates with cluster.pem, because it needs administrator rights.
- op: add
  path: /spec/template/spec/volumes/-
  value: {name: cluster-file, secret: {secretName: kvorum-tls, defaultMode: 0440}}
- op: add
  path: /spec/template/spec/containers/0/volumeMounts/-
  value: {name: cluster-file, mountPath: /etc/kvorum-tls, readOnly: true}
- op: add
  path: /spec/template/spec/containers/0/env/-
  value: {name: KVORUM_SECURE, value: /etc/kvorum-tls/cluster.pem}
