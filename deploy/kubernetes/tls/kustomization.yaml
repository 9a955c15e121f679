# Turns on TLS and authentication. To use it, create the secret and add this folder to `components`
# in ../kustomization.yaml:
#   kvorum secure init cluster.pem
#   kubectl create secret generic kvorum-tls --from-file=cluster.pem
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: nodes.yaml
    target: {kind: StatefulSet, name: kvorum}
  # Leave out this patch while you convert a running cluster. The nodes then accept connections
  # both with and without TLS.
  - path: require-tls.yaml
    target: {kind: StatefulSet, name: kvorum}
  # This patch has no effect unless ../backup.yaml is among the resources.
  - path: backup.yaml
    target: {kind: Deployment, name: kvorum-backup}
