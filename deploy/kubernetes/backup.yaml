# A backup every hour, on a volume of its own. Name this file in kustomization.yaml beside kvorum.yaml.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: kvorum-backup
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 100Gi}} # twice the data, and the changes of 30 days
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: kvorum-backup
spec:
  replicas: 1
  strategy: {type: Recreate} # A second one would be refused.
  selector:
    matchLabels: {app: kvorum-backup}
  template:
    metadata:
      labels: {app: kvorum-backup}
    spec:
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
      containers:
        - name: backup
          image: kvorum
          command: [kvorum, backup, /backup, --every=1h, --keep=30d]
          env:
            - {name: KVORUM_NODES, value: "kvorum-0.kvorum:7401,kvorum-1.kvorum:7401,kvorum-2.kvorum:7401"}
          resources:
            requests: {cpu: 100m, memory: 256Mi}
          volumeMounts:
            - {name: backup, mountPath: /backup}
      volumes:
        - name: backup
          persistentVolumeClaim: {claimName: kvorum-backup}
