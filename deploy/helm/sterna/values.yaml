# The region that this release runs. It gets one pod for each of its nodes in the topology.
region: us-east
# The text of the topology file: --set-file topology=sterna-cluster/topology.toml
topology: ""
# The secret with ca.pem, and NODE.pem and NODE.key for each node of the region.
certsSecret: sterna-certs
# The time after which a dead node's replicas are replaced, if `topology` has no `out_after_s`. The default is 10m, and 0s means never.
# A running cluster takes it only from `sterna topology apply`: see "Restarts" in the README.
outAfter: ""

image:
  # Build deploy/Containerfile, and push it to your registry. The default is only for an image that you have loaded onto the machines.
  repository: sterna
  tag: "" # the default is the chart's appVersion
  digest: "" # such as sha256:…; it takes the place of the tag
  pullPolicy: "" # the default is that of Kubernetes
  pullSecrets: []

# More options of `sterna serve`, such as [--cache-mib, "1024"] or [--open-metrics].
extraArgs: []
# More environment variables of nodes and backups, such as [{name: STERNA_LOG, value: debug}] or [{name: STERNA_LOG_FORMAT, value: json}].
extraEnv: []
# More volumes of the nodes, and where they are mounted, such as one for --audit-log.
extraVolumes: []
extraVolumeMounts: []
# See docs/sizing.md for memory. A CPU limit would delay heartbeats.
resources:
  requests: {cpu: "1", memory: 3Gi}
  limits: {memory: 3Gi}
# The volume of each node. Kubernetes does not let an upgrade change these.
storage:
  size: 20Gi
  className: ""

# A pod that is told to stop waits up to this time, until all partitions have a majority without it. With 0, it does not ask.
stopWaitSeconds: 300
# How long a new pod must be ready before a rollout goes on.
minReadySeconds: 0
# That of the StatefulSet, such as {type: OnDelete}. The default replaces one pod after the other.
updateStrategy: {}

# Pods are spread evenly over the values of this label, and wait if machines lack it. With "", all may run on one machine.
spreadOver: topology.kubernetes.io/zone
# Ties each pod to the zone of its node. Maps the zones of the topology to values of that label: {a: us-east-1a, b: us-east-1b, …}.
# More than three nodes need it to survive the loss of a zone. For a running release, read "Zones" in the README first.
zones: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
# Labels of all objects, pods included.
commonLabels: {}

# The user and group of all pods. With `auto`, the platform chooses them, as OpenShift does.
userId: 10001
groupId: 10001
# Sterna does not use the API of Kubernetes, so no pod gets the account's token.
serviceAccount:
  create: false
  name: "" # with `create`, the default is the name of the release
  annotations: {}

# The services RELEASE-http and RELEASE-redis lead clients to any node that is ready. Clients of Redis Cluster learn the
# names of the nodes there, and then connect to port 7161 of each.
httpService:
  type: ClusterIP
  annotations: {}
  sourceRanges: []
  loadBalancerClass: ""
redisService:
  type: ClusterIP
  annotations: {}
  sourceRanges: []
  loadBalancerClass: ""
# A service for each node, with its name, for the nodes of other Kubernetes clusters, and for clients of Redis Cluster outside.
nodeServices:
  enabled: false
  type: LoadBalancer
  annotations: {} # {node} in a value becomes the name of the node
  sourceRanges: []
  loadBalancerClass: ""

# Admits only these sources to the nodes, and the pods of this release. Each list has entries of `from` in a NetworkPolicy.
networkPolicy:
  enabled: false
  # For HTTP and Redis, which includes Prometheus. The default is all pods of the namespace.
  clients: [{podSelector: {}}]
  # The nodes of other regions, such as [{ipBlock: {cidr: 10.2.0.0/16}}].
  peers: []

# Lets the Prometheus Operator scrape all nodes, ready or not.
serviceMonitor:
  enabled: false
  # The labels by which your Prometheus selects it, such as {release: prometheus}.
  labels: {}
  # The label `sterna_cluster`, which keeps two clusters in one Prometheus apart. The default is the name in the topology.
  cluster: ""
  interval: 15s
  # The secret with the key `token`. Not used if `extraArgs` has --open-metrics.
  tokenSecret: sterna-metrics

backup:
  # The PersistentVolumeClaim for backups. Without this or `url`, there is no backup job.
  claim: ""
  # Object storage in place of the claim, such as s3://bucket/shop.
  url: ""
  # A secret with its variables, such as AWS_ACCESS_KEY_ID.
  envSecret: ""
  # Saves all changes to `url`, for restores to any second. The job then only prunes and verifies.
  follow: false
  # The secret with the key `token`.
  tokenSecret: sterna-backup
  schedule: "0 3 * * *"
  keep: 14d
  # More options of `sterna backup`, such as [--rate, "20"].
  extraArgs: []
  resources:
    requests: {cpu: 250m, memory: 512Mi}
