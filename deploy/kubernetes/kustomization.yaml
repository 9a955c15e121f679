# kubectl apply -k . ; topology.json is written by kvorum init, as the README beside this folder says.
resources: [kvorum.yaml]
replicas:
  # Scale here, and not with kubectl scale: the next kubectl apply would undo that, and make nodes leave.
  - {name: kvorum, count: 3}
configMapGenerator:
  - name: kvorum
    files: [topology.json, member.py]
generatorOptions:
  disableNameSuffixHash: true # a new member.py is no reason to start all pods anew
images:
  - name: kvorum
    newName: kvorum # where your registry has the image of deploy/Containerfile
    newTag: latest
