# The settings of the chart. Pods are numbered from 1.
image:
  repository: synod
  tag: "" # Default: the chart's appVersion.
  pullSecrets: []

replicas: 3
# Number of pods that start the cluster, and so the number of replicas of each group; all others join it. Keep it after
# the first start.
founders: 3
# The node ids of pods that have lost their volume, such as {2: 102}. Any other pod's id is its number.
ids: {}
# The zone of each pod's volume, such as {1: a, 2: b, 3: c}. Replica placement and monitors use it; scheduling doesn't.
zones: {}

# Further keys of node.toml. {id} in a value stands for the node's id. For IPv6, listen on [::].
# For a sharded cluster, set `groups` to replicas / founders, and `spread_after` to 10s. Never change `groups` later.
config:
  listen: { client: "0.0.0.0:7101", peer: "0.0.0.0:7201", http: "0.0.0.0:7301" }
  # Required: the modes `peers`, `clients` and `http`. Set them to `require`, with certificates and `auth.file`, or to
  # "off" if everybody who reaches the pods may read and change all data.
  tls: {}
# The name of a Secret with certificates and the access file. It is mounted at /etc/secret.
secret: ""
# The names of further Secrets, such as one of cert-manager for each node. Each is mounted at /etc/secrets/NAME.
secrets: []

# Only the pods of this release may reach the peer port. This needs a network plugin that enforces policies.
networkPolicy:
  enabled: true
  # Required: who else may reach the other ports, as in a NetworkPolicy. List your clients and your monitoring.
  # [{podSelector: {}}] admits the pods of this namespace. The metrics of monitors and gateways need no password.
  from: []

storage: { size: 10Gi, className: "" }
# A node holds data up to about 45 % of its memory limit.
resources:
  requests: { cpu: 500m, memory: 2Gi }
  limits: { memory: 2Gi }
# Whether a new release keeps the formats of the previous one, until you run `kvctl upgrade finish`.
holdUpgrade: false
# Time for a ready pod to catch up before the updater stops the next one.
minReadySeconds: 30
updater:
  # Without the updater, a pod gets a new image or configuration only when you delete it.
  enabled: true
  # Default: the nodes' image.
  image: ""
# No two nodes share a value of this label. If it is empty, they may share a machine. Gateways spread over
# its values where they can.
antiAffinityKey: kubernetes.io/hostname
nodeSelector: {}
tolerations: []
clusterDomain: cluster.local
# Set the three ids to null if the platform assigns them.
podSecurityContext:
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  runAsNonRoot: true
  seccompProfile: { type: RuntimeDefault }

monitor:
  # One kvmon runs in each of these zones. If zoneKey is empty, it may run on any machine.
  zones: []
  zoneKey: topology.kubernetes.io/zone
  # Further variables such as KVCTL_CACERT, and Secrets as for the nodes.
  env: {}
  secret: ""
  secrets: []
  resources:
    requests: { cpu: 50m, memory: 64Mi }

gateway:
  # Number of kvredis pods. Redis clients connect to the service RELEASE-synod-redis.
  replicas: 0
  # Further flags. Without KVREDIS_TLS_CERT and KVREDIS_TLS_KEY in env, they must include --allow-plaintext.
  # With TLS, they must include --allow-public-metrics, and --allow-anonymous if clients need no password.
  flags: []
  env: {}
  secret: ""
  secrets: []
  resources:
    requests: { cpu: 250m, memory: 512Mi }

# Objects for the Prometheus Operator and Grafana's sidecar. Rules and dashboards cover all clusters: install them once.
prometheus:
  podMonitor: false
  rules: false
  dashboards: false
  # The labels by which your Prometheus selects these objects.
  labels: {}
  # Fields of the nodes' scrape endpoint, such as scheme, tlsConfig and authorization.
  endpoint: { interval: 15s }
