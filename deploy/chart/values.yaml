# docs/operations/kubernetes.md explains the chart.

# Names begin with that of the release.  nameOverride is added to it, fullnameOverride replaces it.
# Set them only at the installation: another name is another cluster.
nameOverride: ""
fullnameOverride: ""

# The image of the nodes, with registry and version.
image: twisted-kvs
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# Number of pods, from 3 to 16.  Change it with "helm upgrade", not with "kubectl scale".
nodes: 3
# K: so many nodes store all data, the others are proxies.
replicas: 3
# Processes in each pod, which divide the keys: 1, 2, 4, 8 or 16.  It can be raised, but not lowered.
groups: 1
# With groups, a pod may take so long to start: it splits its store when "groups" was raised.
splitSeconds: 3600
# Whether a job removes nodes from the cluster when "nodes" falls, and adds them again when it rises.
membersJob: true

# For a cluster at several sites, install one release at each.
site:
  # KVS_SITE of all pods.
  name: ""
  # With this domain, a node is named POD.RELEASE.DOMAIN, which all sites must resolve.  Releases in
  # one namespace need none.  Set it only at the installation.
  domain: ""
  # host:port of members at other sites.  Empty for the one release that founds the cluster.
  join: []
  # The nodes of other sites, as peers of a network policy: ipBlock, namespaceSelector, podSelector.
  peers: []
  # Patterns for KVS_LOCAL_KEYS, such as ["cache:*"], and for KVS_ORDERED_KEYS, the exceptions among
  # them: docs/guide/sites.md.  Give all sites the same patterns.
  localKeys: []
  orderedKeys: []
  # Patterns for KVS_ID_KEYS.  They need no site name.
  idKeys: []

# Patterns for KVS_MAJORITY_KEYS and KVS_EXEMPT_KEYS: docs/guide/jobs.md.
majorityKeys: []
exemptKeys: []

# The secret with the entries "secrets" (signs the messages of nodes) and "auth" (signs access tokens).
secret:
  # Default: the name of the release.
  name: ""
  # Whether to create it for a new cluster, if it does not exist.  Turn this off for Argo CD and
  # "helm template", which cannot see whether it does.
  generate: true

tls:
  # require, allow (also accept plain text) or none.
  mode: require
  # The secret with the entries tls.crt, tls.key and ca.crt.  Default: the name of the release and "-tls".
  secretName: ""
  # As above.
  generate: true
  # More host names and IP addresses for a certificate that is generated, and the days for which it is valid.
  extraNames: []
  days: 3650

clusterDomain: cluster.local

# Kubernetes refuses to change these after the installation.
storage:
  size: 1Gi
  className: ""

# A CronJob that saves all keys on a volume.
backup:
  enabled: false
  # In the time zone of Kubernetes' control plane, usually UTC.
  schedule: "17 3 * * *"
  # So many backups stay.  The volume needs room for one more.
  keep: 7
  # A backup or a restore fails after so long; at most a day.
  timeoutSeconds: 21600
  # A PersistentVolumeClaim of your own.  Without one, the chart creates a claim once, and never
  # changes or deletes it.  The default of className is storage.className.
  claim: ""
  size: 10Gi
  className: ""

# Variables of the nodes: docs/reference/configuration.md.
env:
  # A pod that is told to stop is not ready, but answers for so long.  In this time all machines
  # learn to send clients elsewhere.
  KVS_DRAIN_S: 10
  # For a cache, at most a third of the volume: docs/operations/eviction.md.
  # KVS_DATA_BYTES_MAX: 512mb
  # KVS_EVICTION_POLICY: allkeys-lru
  # For a shop: add the file of "kvs link add" to the secret, as the entry "link".  With
  # networkPolicy, site.peers must name head office, and there the shops; that opens only port 8080.
  # KVS_LINK: /run/kvs/link

# For each group: the chart multiplies cpu and memory by "groups".  A node fits its limits to
# limits.memory, which must be at least 256Mi: docs/operations/deployment.md#memory.
resources:
  requests:
    cpu: 100m
    memory: 128Mi
  limits:
    memory: 1Gi

# HAProxy behind the service RELEASE-primary, which leads Redis clients to the primary, and in a partition
# to one side.
balancer:
  # "auto": unless there are groups.
  enabled: auto
  image: haproxy:3.0-alpine
  pods: 2
  # Empty: requests of 50m and 64Mi, and a limit of 512Mi.
  resources: {}

# Of the services for clients.
serviceType: ClusterIP
# Whether only pods with the label kvs-client or kvs-metrics reach the nodes.
networkPolicy: true

# The user and group of all pods.  With "auto" the platform chooses them, as OpenShift does.
userId: 10001

podAnnotations: {}
nodeSelector: {}
tolerations: []
