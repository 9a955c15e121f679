# Pods join the cluster when the set grows, and leave it when it shrinks (member.py says how).
apiVersion: v1
kind: Service
metadata:
  name: kvorum
spec:
  clusterIP: None # each pod has a name of its own
  publishNotReadyAddresses: true # nodes find each other before they are ready
  selector: {app: kvorum}
  ports:
    - {name: native, port: 7401}
    - {name: http, port: 7480}
    - {name: admin, port: 7490}
---
# For clients, as http://kvorum-ready:7480: it leads only to nodes that can serve requests.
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
  replicas: 3 # the members of topology.json
  podManagementPolicy: Parallel # several changes at once move fewer copies
  selector:
    matchLabels: {app: kvorum}
  template:
    metadata:
      labels: {app: kvorum}
    spec:
      serviceAccountName: kvorum
      enableServiceLinks: false
      # For a node that leaves: it has to give its data away. One that is only stopped needs seconds.
      terminationGracePeriodSeconds: 604800
      # As process 1 of its container, a program would miss a signal that comes before it is ready.
      shareProcessNamespace: true
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        # By default the kubelet changes the mode of every file at each start. A node would then take
        # its data directory for a copy, and start as it does after a crash.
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
            - --name=$(POD_NAME)
            - --topology=/etc/kvorum/topology.json
            - --join=$(KVORUM_NODES)
            - --listen=$(POD_NAME).kvorum.$(POD_NAMESPACE).svc:7401
            - --data=/var/lib/kvorum/node
            - --http=[$(POD_IP)]:7480 # brackets do for IPv4, too
            - --admin=[$(POD_IP)]:7490
            - --allow-insecure-network
            - --log-json
          env: *environment
          volumeMounts: *mounts
          resources: # Pods without requests are the first to go when a machine lacks memory.
            requests: {cpu: 250m, memory: 512Mi}
          ports:
            - {name: native, containerPort: 7401}
            - {name: http, containerPort: 7480}
            - {name: admin, containerPort: 7490}
          lifecycle:
            preStop:
              exec:
                command: [python, /etc/kvorum/member.py, stop]
          startupProbe: # reading a long log takes its time
            httpGet: {path: /health/live, port: admin}
            periodSeconds: 5
            failureThreshold: 240
            terminationGracePeriodSeconds: 60 # else it is that of the pod: a week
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
# member.py asks how many pods the set is to have.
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
