# A kvorum cluster as a StatefulSet. Nodes join the cluster when you scale it up, and leave when you
# scale it down (see member.py).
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
      # As process 1, the node would miss a signal that arrives while it is starting.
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
      initContainers:
        - name: prepare
          image: kvorum
          command: [python, /etc/kvorum/member.py, start]
          env: &environment
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: KVORUM_NODES
              value: kvorum-0.kvorum:7401,kvorum-1.kvorum:7401,kvorum-2.kvorum:7401
          volumeMounts: &mounts
            - {name: data, mountPath: /var/lib/kvorum}
            - {name: files, mountPath: /etc/kvorum}
      containers:
        - name: node
          image: kvorum
          command:
            - kvorum
            - serve
            - --allow-insecure-network # tls/require-tls.yaml removes this option by its position.
            - --name=$(POD_NAME)
            - --topology=/etc/kvorum/topology.json
            - --join=$(KVORUM_NODES)
            - --listen=$(POD_NAME).kvorum.$(POD_NAMESPACE).svc:7401
            - --data=/var/lib/kvorum/node
            - --http=[$(POD_IP)]:7480 # The brackets are needed for IPv6 and allowed for IPv4.
            - --admin=[$(POD_IP)]:7490
            - --log-json
          env: *environment
          volumeMounts: *mounts
          resources: # Pods without requests are evicted first when a machine runs out of memory.
            requests: {cpu: 250m, memory: 512Mi}
          ports:
            - {name: native, containerPort: 7401}
            - {name: http, containerPort: 7480}
            - {name: admin, containerPort: 7490}
          lifecycle:
            preStop:
              exec:
                command: [python, /etc/kvorum/member.py, stop]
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
# member.py reads the replica count of the StatefulSet, to tell a scale-down from a restart.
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
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [kvorum]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: kvorum
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: kvorum}
subjects:
  - {kind: ServiceAccount, name: kvorum}
