# docs/operating/kubernetes.md is the manual of this chart.

# The number of nodes, at least 3. `helm upgrade --reuse-values --set nodes=5` is all that a change needs.
nodes: 3

# Your registry's name of the image, with its tag.
image: jumpgate
# The image of the jobs and of backups, if `image` is a release before 0.4.0, or under Argo CD one before 0.5.0. With `zones` or
# `primaryService`, if it is one before 0.6.0.
toolsImage: ""
imagePullPolicy: IfNotPresent
imagePullSecrets: [] # names

# The limit of each node's container, in Mi or Gi. A node takes 40 to 65 % of it for data.
memory: 1Gi
# The processor time that is reserved for each node. Give it 1 in production.
cpu: 250m
# Requests and limits of each node's container, in the form of Kubernetes. They override the two values above.
resources: {}
# Each `resources` below replaces the chart's own for that container. Those are Guaranteed if the nodes' are, and else Burstable.
jobs:
  resources: {}

# Variables of the nodes (docs/reference/configuration.md), such as JUMPGATE_LIMITS_WHEN_FULL: evict
# Those that a running node can take, such as the limits, go into its file, and change without new pods.
settings: {}
# Before each upgrade, a job checks the settings with the new image. If no node could start with them, the upgrade fails.
checkSettings: true
# Further names by which HTTP clients reach the nodes, such as that of an ingress.
hosts: []
clusterDomain: cluster.local

# A Secret with the nodes' shared secret in the key `secret`. Without it the chart makes one.
existingSecret: ""

auth:
  # Without it, every client has full access.
  enabled: true
  # The password of applications, with the role write. Without it the chart makes one.
  password: ""
  # Further lines of the tokens file, as `jumpgate token` prints them.
  tokens: []
  # A Secret in the place of the chart's: a tokens file in the key `tokens`, and three of its tokens in `password`,
  # `admin-token` and `read-token`.
  existingSecret: ""

# TLS at the ports for HTTP and Redis clients.
tls:
  enabled: false
  # A Secret with `tls.crt`, `tls.key` and `ca.crt`. Without it the chart makes an authority and a certificate.
  existingSecret: ""
  # Whether clients show a certificate: none, optional or required.
  clientCertificates: none
  # A Secret with the clients' authorities in `ca.crt`, and a certificate for the chart's own clients in `tls.crt` and `tls.key`.
  # Without it the chart makes an authority and one certificate, which applications can use too.
  existingClientSecret: ""

# Whether each node has a volume, on which its data outlasts a stop of all pods: true, false or auto. With auto, a new
# installation gets volumes, and an upgrade changes nothing. Their size and class are those below.
volumes: auto

# With the journal, the data also outlasts the death of all pods. It needs the volumes, and turns them on.
journal:
  enabled: false
  sync: everysec # always: a write is acknowledged only once it is on disks
  size: 4Gi # four times the data, or 2.5 times `memory`; without the journal, `memory` is enough
  storageClass: ""

backup:
  enabled: false
  every: 24h
  retain: 14
  size: 10Gi
  storageClass: ""
  # A claim of your own for the files.
  existingClaim: ""
  # A command that gets each finished file, such as "rclone copy {} s3:backups"; an image that has it; and its variables.
  then: ""
  image: ""
  extraEnv: []
  resources: {}

# Each is preferred, required or none. Only with `machines: required` does the death of a machine cost one node at most.
# With auto, a new installation has that, and an upgrade changes nothing.
spread:
  machines: auto
  zones: preferred
# Tells each node the label topology.kubernetes.io/zone of its machine, so that a partition's copies lie in two zones. It needs a
# ClusterRole that reads machines.
zones:
  enabled: false
  resources: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
# Each replaces the chart's own: the user 65532, or on OpenShift the namespace's; no capabilities; a read-only root.
# Any user will do, with an fsGroup.
podSecurityContext: {}
securityContext: {}
# For the nodes' containers, in the form of Kubernetes.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# The service for clients.
service:
  type: ClusterIP
  annotations: {}

# A second service, NAME-primary, which leads to the primary of one database. Each pod gets a small container that may change
# the nodes' pods, for their labels.
primaryService:
  enabled: false
  database: 0
  resources: {}

# Only nodes reach each other's planes. It needs a network plugin with policies.
networkPolicy: true

metrics:
  # A PodMonitor and a PrometheusRule, for the Prometheus Operator.
  podMonitor: false
  alerts: false
  # A ConfigMap with the board, for Grafana's sidecar.
  dashboard: false
  # Labels by which Prometheus and Grafana select these three.
  labels: {}

# For `kubectl apply`: leaves out the jobs that scale, and names nodes without their namespace.
plainManifest: false
