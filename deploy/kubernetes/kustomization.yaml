# Create topology.json with `kvorum init` (see ../README.md), then run `kubectl apply -k .`
resources:
  - kvorum.yaml
  # - backup.yaml
# Without this component, anybody who can reach the pods can read and change all data.
# components: [tls]
replicas:
  # Scale the cluster here. If you use `kubectl scale`, the next `kubectl apply` restores this count
  # and the additional nodes leave the cluster.
  - {name: kvorum, count: 3}
configMapGenerator:
  - name: kvorum
    files: [topology.json, member.py]
generatorOptions:
  disableNameSuffixHash: true # A change to member.py does not need to restart the pods.
images:
  - name: kvorum
    newName: kvorum # The name of the image in your registry, built from ../Containerfile.
    newTag: latest
