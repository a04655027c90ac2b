# See docs/guide/kubernetes.md.
# After the installation, citus, database, clusterDomain and the storage classes cannot change, and a WAL volume cannot
# be added. The guide has a procedure for enlarging volumes.

image:
  repository: localhost/matriarch # No image is published yet. Build deploy/container/Dockerfile, and push it.
  tag: "" # The default is the chart's appVersion.
  pullPolicy: IfNotPresent
  pullSecrets: []

# With false, the cluster is plain PostgreSQL. The values under coordinator then describe its servers, and
# workers.groups must be 0.
citus: true

coordinator:
  replicas: 3 # the primary and its standbys; with 1 and no workers, a single instance for development
  resources:
    requests: {cpu: 100m, memory: 512Mi} # Avoid a CPU limit, which also throttles Raft's heartbeats.
  storage:
    size: 10Gi
    className: "" # The default is Kubernetes' default storage class.
  walStorage:
    size: "" # With a size, each pod gets a separate volume for its WAL.
    className: ""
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
  walStorage:
    size: ""
    className: ""
  nodeSelector: {}
  tolerations: []

database: app
appUser: app # It reads and writes rows, and can create nothing.
migrationUser: migrator # It creates and owns the tables.

# The name of a Secret with the keys cluster-secret, app-password and migration-password. If it is empty, the chart
# generates one. It is required if you render the chart without access to Kubernetes, as Argo CD and `helm template` do.
existingSecret: ""

# The running cluster follows the next six values. Quote "on" and "off", which YAML would turn into true and false.
settings: {} # Matriarch's settings, of the cluster or of all groups, such as {ttl: 30s, strict: true}
parameters: {} # PostgreSQL's parameters, such as {work_mem: 16MB}
workerParameters: {} # parameters that differ on the workers
hba: [] # lines of pg_hba.conf, which replace the default rules unless one line is "default"
databases: [] # further databases, which both roles may also use
extensions: [] # extensions to create in all these databases

initSQL: "" # SQL that a superuser runs once, in the main database of a new cluster

backup:
  enabled: false
  name: "" # the cluster's name in the repository; the default is the release's name
  configSecret: "" # the name of a Secret with the key pgbackrest.conf
  existingClaim: "" # an optional ReadWriteMany claim for the repository, which all pods mount at /backup

restore: # These values have an effect only if all volumes are empty.
  from: "" # the backup.name of the original cluster
  to: "" # a time such as "2026-03-01 11:42:00+00", or a restore point; the default is the latest point
  timelines: [] # such as ["12", "1=7"], if the log asks for --timeline

serviceAccount: # for a cloud identity; the pods get no token for the Kubernetes API
  create: false
  name: "" # With create, the default is the release's name.
  annotations: {}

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
podLabels: {}
extraEnv: [] # These three lists have the format of a pod's env, volumes and volumeMounts.
extraVolumes: []
extraVolumeMounts: []
priorityClassName: ""
logLevel: info
