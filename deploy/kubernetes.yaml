# Five nodes on Kubernetes: `kubectl apply -f deploy/kubernetes.yaml`. deploy/manifest.sh generates this file from the Helm
# chart, which also scales by itself (docs/operating/kubernetes.md). Three things have to exist first:
#
#   the image     push it to your registry and write its name below
#   the secret    jumpgate secret secret && kubectl create secret generic jumpgate-secret --from-file=secret
#   the tokens    jumpgate token --name operator --role admin --file tokens > admin-token
#                 jumpgate token --name app --role write --file tokens > password
#                 kubectl create secret generic jumpgate-auth --from-file=tokens --from-file=admin-token --from-file=password
#
# Clients need a token, such as the one in `password`. If yours run without, give it to them before you apply this file.
#
# In another namespace than `default`, replace that name in `hosts`. Each pod needs its own machine. With fewer than
# five machines some pods stay pending, and the cluster is never founded. Each pod gets a volume of the default StorageClass.
# Kubernetes refuses this file for a StatefulSet that runs without volumes: see docs/reference/helm-chart.md, "Without Helm".
#
# Nodes have the names of their pods. A deleted or moved pod returns empty under its old name, and the others fill it.
# If all pods are stopped at once, they keep their data on the volumes; if all die at once, it is lost.
# `kubectl rollout restart statefulset jumpgate` restarts one by one, and waits until each has its copies.
#
# Redis clients find one Redis server at jumpgate:6380, a Sentinel at jumpgate:26379 and a Redis Cluster at jumpgate:6379.
# The last two send them on to jumpgate-N.jumpgate-nodes, which resolves only in this namespace. For clients in others,
# give each [[node]] an `advertise` with its full name.
# Only nodes reach each other's planes; clients reach only the gateway and the Redis ports. Requires a network plugin
# that supports policies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: jumpgate
  labels: {app.kubernetes.io/name: jumpgate}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: jumpgate}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: jumpgate}
      ports:
        - {port: stream, protocol: TCP}
        - {port: pulse, protocol: UDP}
    - ports:
        - {port: gateway, protocol: TCP}
        - {port: redis, protocol: TCP}
        - {port: redis-sentinel, protocol: TCP}
        - {port: redis-cluster, protocol: TCP}
---
# Drained machines stop one pod at a time. A pod counts as available when it has its copies.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: jumpgate
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: jumpgate}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: jumpgate
  labels: {app.kubernetes.io/name: jumpgate}
data:
  cluster.toml: |
    [cluster]
    name = "store"

    [gateway]
    hosts = [
        "jumpgate",
        "jumpgate.default",
        "jumpgate.default.svc",
        "jumpgate.default.svc.cluster.local",
        "jumpgate-reads",
        "jumpgate-reads.default",
        "jumpgate-reads.default.svc",
        "jumpgate-reads.default.svc.cluster.local",
    ]

    [security]
    secret_file = "/run/jumpgate/secret"

    [[node]]
    id = "jumpgate-0"
    pulse = "jumpgate-0.jumpgate-nodes:8501"
    stream = "jumpgate-0.jumpgate-nodes:9501"
    gateway = "jumpgate-0.jumpgate-nodes:7501"
    bind_pulse = "[::]:8501"
    bind_stream = "[::]:9501"
    bind_gateway = "[::]:7501"

    [[node]]
    id = "jumpgate-1"
    pulse = "jumpgate-1.jumpgate-nodes:8501"
    stream = "jumpgate-1.jumpgate-nodes:9501"
    gateway = "jumpgate-1.jumpgate-nodes:7501"
    bind_pulse = "[::]:8501"
    bind_stream = "[::]:9501"
    bind_gateway = "[::]:7501"

    [[node]]
    id = "jumpgate-2"
    pulse = "jumpgate-2.jumpgate-nodes:8501"
    stream = "jumpgate-2.jumpgate-nodes:9501"
    gateway = "jumpgate-2.jumpgate-nodes:7501"
    bind_pulse = "[::]:8501"
    bind_stream = "[::]:9501"
    bind_gateway = "[::]:7501"

    [[node]]
    id = "jumpgate-3"
    pulse = "jumpgate-3.jumpgate-nodes:8501"
    stream = "jumpgate-3.jumpgate-nodes:9501"
    gateway = "jumpgate-3.jumpgate-nodes:7501"
    bind_pulse = "[::]:8501"
    bind_stream = "[::]:9501"
    bind_gateway = "[::]:7501"

    [[node]]
    id = "jumpgate-4"
    pulse = "jumpgate-4.jumpgate-nodes:8501"
    stream = "jumpgate-4.jumpgate-nodes:9501"
    gateway = "jumpgate-4.jumpgate-nodes:7501"
    bind_pulse = "[::]:8501"
    bind_stream = "[::]:9501"
    bind_gateway = "[::]:7501"
---
# Names of all nodes, ready or not: they have to find each other to become ready.
apiVersion: v1
kind: Service
metadata:
  name: jumpgate-nodes
  labels: {app.kubernetes.io/name: jumpgate}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: jumpgate}
  ports:
    - {name: gateway, port: 7501, protocol: TCP}
    - {name: stream, port: 9501, protocol: TCP}
    - {name: pulse, port: 8501, protocol: UDP}
---
# For clients: every ready node.
apiVersion: v1
kind: Service
metadata:
  name: jumpgate
  labels: {app.kubernetes.io/name: jumpgate}
spec:
  selector: {app.kubernetes.io/name: jumpgate}
  ports:
    - {name: gateway, port: 7501, protocol: TCP}
    - {name: redis, port: 6380, protocol: TCP}
    - {name: redis-sentinel, port: 26379, protocol: TCP}
    - {name: redis-cluster, port: 6379, protocol: TCP}
---
# For reads that must work without a quorum: no node is ready then, though the survivors answer reads. Kubernetes keeps
# one readiness for each pod, so this service also has pods that are down. Clients have to try again, or go through a
# proxy that checks /servez on each pod (docs/operating/proxies.md).
apiVersion: v1
kind: Service
metadata:
  name: jumpgate-reads
  labels: {app.kubernetes.io/name: jumpgate}
spec:
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: jumpgate}
  ports:
    - {name: gateway, port: 7501, protocol: TCP}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: jumpgate
  labels: {app.kubernetes.io/name: jumpgate}
spec:
  serviceName: jumpgate-nodes
  replicas: 5
  # All nodes have to be up to found the cluster, so none may wait for another.
  podManagementPolicy: Parallel
  # With `partition`, a deleted pod always returns with the newest template, and needs no second restart.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 0}}
  selector:
    matchLabels: {app.kubernetes.io/name: jumpgate}
  template:
    metadata:
      labels: {app.kubernetes.io/name: jumpgate}
      annotations:
        # Of the part of cluster.toml that needs a restart. Nodes watch the file for the rest.
        checksum/configuration: "eb0393ece85e3790"
    spec:
      automountServiceAccountToken: false
      # A stopping node ends within seconds, unless it has the last copy of some data. Then it waits until others have
      # copies: ten minutes suffice for 4 GiB at 100 Mbit/s.
      terminationGracePeriodSeconds: 600
      enableServiceLinks: false # its JUMPGATE_… variables would be taken for settings
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: jumpgate}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: jumpgate}
      containers:
        - name: jumpgate
          image: jumpgate # your registry's name of it
          env:
            - name: JUMPGATE_NODE
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - {name: JUMPGATE_CLUSTER_KEEP, value: "/var/lib/jumpgate/journal"}
            - {name: JUMPGATE_CLUSTER_WATCH_CONFIG, value: "on"}
            - {name: JUMPGATE_REDIS_CLUSTER, value: "6379"}
            - {name: JUMPGATE_REDIS_SENTINEL, value: "26379"}
            - {name: JUMPGATE_REDIS_STANDALONE, value: "6380"}
            - {name: JUMPGATE_SECURITY_TOKENS_FILE, value: "/run/auth/tokens"}
            - {name: JUMPGATE_TOKEN_FILE, value: "/run/auth/admin-token"}
            - {name: JUMPGATE_URL, value: "http://127.0.0.1:7501"}
          ports:
            - {name: gateway, containerPort: 7501, protocol: TCP}
            - {name: redis, containerPort: 6380, protocol: TCP}
            - {name: redis-sentinel, containerPort: 26379, protocol: TCP}
            - {name: redis-cluster, containerPort: 6379, protocol: TCP}
            - {name: stream, containerPort: 9501, protocol: TCP}
            - {name: pulse, containerPort: 8501, protocol: UDP}
          startupProbe:
            httpGet: {path: /healthz, port: gateway}
            periodSeconds: 1
            failureThreshold: 3600
          # Ready once the pod has had all its copies; only then the next one is restarted. /readyz doesn't wait for
          # them.
          readinessProbe:
            httpGet: {path: /readyz/copies, port: gateway}
            periodSeconds: 2
            timeoutSeconds: 2
          # Gives services time to remove the pod before it stops. Remove this line on Kubernetes before 1.30.
          lifecycle: {preStop: {sleep: {seconds: 5}}}
          # Checks only the node's own threads: a node that waits for others must not be restarted.
          livenessProbe:
            httpGet: {path: /healthz, port: gateway}
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 6
          # A node takes 40 to 60 % of its limit for data.
          resources:
            requests: {cpu: "1", memory: 5200Mi}
            limits: {memory: 5200Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /etc/jumpgate, readOnly: true}
            - {name: secret, mountPath: /run/jumpgate, readOnly: true}
            - {name: auth, mountPath: /run/auth, readOnly: true}
            - {name: journal, mountPath: /var/lib/jumpgate}
      volumes:
        - name: config
          configMap: {name: jumpgate}
        - name: secret
          secret:
            secretName: jumpgate-secret
            defaultMode: 0440 # with fsGroup: readable only by the program's group
        - name: auth
          secret: {secretName: jumpgate-auth, defaultMode: 0440}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: journal}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 4Gi}}
