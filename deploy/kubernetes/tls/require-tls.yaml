# Refuse connections without TLS. The test makes the build fail if the option has moved, because
# the patch would otherwise remove another option and leave the cluster open.
- {op: test, path: /spec/template/spec/containers/0/command/4, value: --allow-insecure-network}
- {op: remove, path: /spec/template/spec/containers/0/command/4}
