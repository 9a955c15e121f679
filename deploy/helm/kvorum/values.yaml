# docs/operate/kubernetes.md explains how to install and operate this chart.

image:
  repository: "" # Required. Build the image from deploy/Containerfile, and push it to your registry.
  tag: latest
  pullPolicy: IfNotPresent
  pullSecrets: [] # The names of Secrets.

# The number of nodes. An upgrade applies it only if you have changed it, so that the result of
# `kubectl scale` is kept. Autoscaling and `helm rollback` ignore it.
replicas: 3
# A power of two, which applies only to a new cluster. Allow ten partitions for each future node.
partitions: 1024
# Empty, rocksdb, lmdb or sqlite. If it is empty, new volumes use RocksDB, and LMDB volumes from charts
# before 0.9.0 are converted if they have room. An upgrade cannot name another engine than theirs.
engine: ""

storage: # The volume of each node.
  size: 20Gi
  className: "" # Empty for the default storage class.

resources: # A node uses up to one core. A CPU limit would add pauses to its requests.
  requests: {cpu: 1, memory: 1Gi}

# Any settings from docs/reference/settings.md.
settings:
  forget_after_s: 86400

tls:
  # required, optional (plaintext is accepted too) or disabled. Unless TLS is required, anybody who
  # can reach the pods can read and change all data.
  mode: required
  extraHosts: [] # Further names under which clients reach the nodes, such as that of a load balancer.

# Each user's credentials are in the Secret NAME-user-USER. The rights are read, write and admin,
# each with a list of tables, and `monitor: true`.
users:
  app:
    write: ["*"]
    admin: ["app*", "dynamodb.*"]

service: # The Service NAME-ready, for the HTTP and DynamoDB APIs.
  type: ClusterIP
  annotations: {}

zones:
  # Create a ClusterRole that lets a pod read the zone label of its machine. Without it, each machine
  # counts as a zone, unless Kubernetes copies that label to the pod.
  readFromNodes: true

# Create a ValidatingAdmissionPolicy that refuses to reset the StatefulSet to one pod, as
# `helm upgrade --force` would. This needs cluster-wide rights too, so it follows zones.readFromNodes
# unless you set it.
sizePolicy: null

backup: # Continuous backups.
  enabled: false
  keep: 35d
  url: "" # A bucket, such as s3://BUCKET/PREFIX. If it is empty, backups go to a volume.
  storage: {size: 100Gi, className: ""}
  credentialsSecret: "" # A Secret with environment variables, such as AWS_ACCESS_KEY_ID.
  serviceAccountName: "" # An existing service account that has access to the bucket.
  keySecret: "" # A Secret with the file backup.key from `kvorum backup keygen`, to encrypt backups.
  resources:
    requests: {cpu: 100m, memory: 256Mi}

restore: # Only for `helm template --show-only templates/restore.yaml`.
  into: "" # The release into which a Job restores this release's backup.
  options: [] # Options of `kvorum restore`, such as --at=2026-12-20T14:31:59Z.

monitoring:
  podMonitor: # Needs the Prometheus Operator.
    enabled: false
    interval: 15s
    labels: {} # The labels by which your Prometheus selects PodMonitors.

autoscaling: # Needs kvorum_load_ratio in the custom metrics API.
  enabled: false
  minReplicas: 3
  maxReplicas: 12 # With three zones, both limits should be multiples of three.
  scaleUp:
    afterSeconds: 300 # How long the load must stay above its target.
    pods: 3 # The largest step.
    periodSeconds: 60 # The shortest time between two such steps.
  scaleDown:
    enabled: false
    afterSeconds: 1800
    pods: 3 # With three zones, a smaller step would leave them uneven.
    periodSeconds: 600

# For all pods. On OpenShift, which assigns the ids, set runAsUser and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  fsGroup: 10001
  # By default, the kubelet changes the mode of every file at each start. A node would then assume
  # that its data directory had been copied, and would recover as it does after a crash.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext: # For all containers.
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}

podAnnotations: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
