# The region that this release runs. It gets one pod for each of its nodes in the topology.
region: us-east
# The text of the topology file: --set-file topology=sterna-cluster/topology.toml
topology: ""
# The secret with ca.pem, and NODE.pem and NODE.key for each node of the region.
certsSecret: sterna-certs

image:
  # Build deploy/Containerfile, and push it to your registry.
  repository: sterna
  tag: "" # the default is the chart's appVersion
  pullSecrets: []

# More options of `sterna serve`, such as [--cache-mib, "1024"] or [--open-metrics].
extraArgs: []
# See docs/storage.md for memory. A CPU limit would delay heartbeats.
resources:
  requests: {cpu: "1", memory: 3Gi}
  limits: {memory: 3Gi}
# The volume of each node. Kubernetes does not let an upgrade change these.
storage:
  size: 20Gi
  className: ""

# Pods are spread evenly over the values of this label, and wait if machines lack it. With "", all may run on one machine.
spreadOver: topology.kubernetes.io/zone
nodeSelector: {}
tolerations: []
podAnnotations: {}

# The services RELEASE-http and RELEASE-redis lead clients to any node that is ready. Clients of Redis Cluster learn the
# names of the nodes there, and then connect to port 7161 of each.
httpService:
  type: ClusterIP
  annotations: {}
  sourceRanges: []
redisService:
  type: ClusterIP
  annotations: {}
  sourceRanges: []
# A service for each node, with its name, for the nodes of other Kubernetes clusters, and for clients of Redis Cluster outside.
nodeServices:
  enabled: false
  type: LoadBalancer
  annotations: {} # {node} in a value becomes the name of the node
  sourceRanges: []

backup:
  # The PersistentVolumeClaim for backups. Without one, there is no backup job.
  claim: ""
  # The secret with the key `token`.
  tokenSecret: sterna-backup
  schedule: "0 3 * * *"
  keep: 14d
  # More options of `sterna backup`, such as [--rate, "20"].
  extraArgs: []
  resources:
    requests: {cpu: 250m, memory: 512Mi}
