# See docs/guide/containers.md.
# After the installation, citus, database, clusterDomain and the storage values cannot change.

image:
  repository: localhost/matriarch # No image is published yet. Build deploy/container/Dockerfile, and push it.
  tag: "" # The default is the chart's appVersion.
  pullPolicy: IfNotPresent
  pullSecrets: []

# With false, the cluster is plain PostgreSQL. The values under coordinator then describe its servers, and
# workers.groups must be 0.
citus: true

coordinator:
  replicas: 3 # the primary and its standbys
  resources:
    requests: {cpu: 100m, memory: 512Mi} # Avoid a CPU limit, which also throttles Raft's heartbeats.
  storage:
    size: 10Gi
    className: "" # The default is Kubernetes' default storage class.
  nodeSelector: {}
  tolerations: []

workers:
  groups: 2
  replicas: 2 # in each group
  resources:
    requests: {cpu: 100m, memory: 512Mi}
  storage:
    size: 10Gi
    className: ""
  nodeSelector: {}
  tolerations: []

database: app
appUser: app

# The name of a Secret with the keys cluster-secret and app-password. If it is empty, the chart generates one. Set it
# if you render the chart without access to Kubernetes, as Argo CD does, or each rendering generates new values.
existingSecret: ""

# Cluster settings as for `matriarch config set`, such as {ttl: 30s, backup_keep: "4"}. Quote numbers.
settings: {}

backup:
  enabled: false
  configSecret: "" # the name of a Secret with the key pgbackrest.conf
  existingClaim: "" # an optional ReadWriteMany claim for the repository, which all pods mount at /backup

service:
  type: ClusterIP # of the Services for PostgreSQL's clients
  annotations: {}
  clientNames: [] # further names and addresses for the servers' certificates and the web page

serviceMonitor:
  enabled: false # It needs the Prometheus operator.
  interval: 15s
  labels: {}

antiAffinity:
  required: false # With true, two pods of a group never share a value of topologyKey. Use true in production.
  topologyKey: kubernetes.io/hostname

sharedMemory: 1Gi # the limit of /dev/shm, which parallel queries use
dnsCacheSeconds: 30 # how long DNS answers are cached; a primary waits that long before it hands over to a new pod
stopWaitSeconds: 180 # how long a stopping pod waits for other pods, if the Raft majority or a switchover needs them
checkPeers: true # a hook refuses upgrades that delete a member's pod; Argo CD needs false for its first sync
clusterDomain: cluster.local
podAnnotations: {}
priorityClassName: ""
logLevel: info
