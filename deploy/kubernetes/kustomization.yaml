# Create topology.json with `kvorum init` (see ../README.md), then run `kubectl apply -k .`
resources:
  - kvorum.yaml
  # - backup.yaml
# Without this component, anybody who can reach the pods can read and change all data.
# components: [tls]
replicas:
  # After `kubectl scale`, change this count too, or the next `kubectl apply` restores it.
  - {name: kvorum, count: 3}
configMapGenerator:
  - name: kvorum
    files: [topology.json]
generatorOptions:
  disableNameSuffixHash: true # Only a new cluster reads the file, so a change needs no restart.
images:
  - name: kvorum
    newName: kvorum # The name of the image in your registry, built from ../Containerfile.
    newTag: latest
