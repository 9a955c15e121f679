# A kvorum cluster as a StatefulSet. Nodes join the cluster when you scale it up, and leave when you
# scale it down (see docs/operate/kubernetes.md).
apiVersion: v1
kind: Service
metadata:
  name: kvorum
spec:
  clusterIP: None # A headless Service gives each pod a stable DNS name.
  publishNotReadyAddresses: true # Nodes must reach each other to become ready.
  selector: {app: kvorum}
  ports:
    - {name: native, port: 7401}
    - {name: http, port: 7480}
    - {name: admin, port: 7490}
---
# The Service for clients, for example http://kvorum-ready:7480. It routes only to ready nodes.
apiVersion: v1
kind: Service
metadata:
  name: kvorum-ready
spec:
  selector: {app: kvorum}
  ports:
    - {name: native, port: 7401}
    - {name: http, port: 7480}
    - {name: dynamodb, port: 8000}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvorum
spec:
  serviceName: kvorum
  replicas: 3 # The initial members in topology.json. kustomization.yaml overrides this count.
  podManagementPolicy: Parallel # Adding or removing nodes together moves less data.
  selector:
    matchLabels: {app: kvorum}
  template:
    metadata:
      labels: {app: kvorum}
    spec:
      serviceAccountName: kvorum
      enableServiceLinks: false
      # One week, because a node that leaves must first transfer its data. A restart takes seconds.
      terminationGracePeriodSeconds: 604800
      # As process 1, the supervisor would miss a signal that arrives while it is starting.
      shareProcessNamespace: true
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        # By default, the kubelet changes the mode of every file at each start. The node would then
        # assume that its data directory had been copied, and would recover as it does after a crash.
        fsGroupChangePolicy: OnRootMismatch
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: kvorum}
      initContainers: [] # tls/nodes.yaml adds one.
      containers:
        - name: node
          image: kvorum
          command: # The supervisor passes these options to `kvorum serve`.
            - python
            - -m
            - kvorum.kubernetes
            - node
            - --allow-insecure-network # tls/require-tls.yaml removes this option by its position.
            - --http=[$(POD_IP)]:7480 # The brackets are needed for IPv6 and allowed for IPv4.
            - --admin=[$(POD_IP)]:7490
            - --dynamodb=[$(POD_IP)]:8000
            - --log-json
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: POD_UID
              valueFrom: {fieldRef: {fieldPath: metadata.uid}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: KVORUM_NODES
              value: kvorum-0.kvorum:7401,kvorum-1.kvorum:7401,kvorum-2.kvorum:7401
            - {name: KVORUM_FORGET_AFTER_S, value: "86400"}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kvorum}
            - {name: files, mountPath: /etc/kvorum}
          resources: # Pods without requests are evicted first when a machine runs out of memory.
            requests: {cpu: 250m, memory: 512Mi}
          ports:
            - {name: native, containerPort: 7401}
            - {name: http, containerPort: 7480}
            - {name: admin, containerPort: 7490}
            - {name: dynamodb, containerPort: 8000}
          startupProbe: # Allows 20 minutes for replaying a long write-ahead log.
            httpGet: {path: /health/live, port: admin}
            periodSeconds: 5
            failureThreshold: 240
            terminationGracePeriodSeconds: 60 # Otherwise the pod's one week would apply.
          livenessProbe:
            httpGet: {path: /health/live, port: admin}
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 60
          readinessProbe:
            httpGet: {path: /health/ready, port: admin}
            timeoutSeconds: 5
      volumes:
        - name: files
          configMap: {name: kvorum}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 20Gi}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvorum
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: kvorum}
---
# Terminating pods take turns with this Lease, so that only one node stops at a time.
apiVersion: coordination.k8s.io/v1
kind: Lease
metadata:
  name: kvorum
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: kvorum
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: kvorum
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [kvorum], verbs: [get]}
  - {apiGroups: [apps], resources: [statefulsets/scale], resourceNames: [kvorum], verbs: [patch]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [kvorum], verbs: [get, create, patch]}
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    resourceNames: [data-kvorum-0, data-kvorum-1, data-kvorum-2]
    verbs: [get, patch]
  - {apiGroups: [""], resources: [pods, namespaces], verbs: [get]}
  - {apiGroups: [""], resources: [events], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: kvorum
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: kvorum}
subjects:
  - {kind: ServiceAccount, name: kvorum}
