# docs/kubernetes.md explains the chart.

# The image of the nodes, with registry and version.
image: twisted-kvs
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# Number of pods, at least 3.  Change it with "helm upgrade", not with "kubectl scale".
nodes: 3
# K: so many nodes store all data, the others are proxies.
replicas: 3
# Processes in each pod, which divide the keys: 1, 2, 4, 8 or 16.  It can be raised, but not lowered.
groups: 1
# With groups, a pod may take so long to start: it splits its store when "groups" was raised.
splitSeconds: 3600
# Whether a job removes nodes from the cluster when "nodes" falls, and adds them again when it rises.
membersJob: true

# The secret with the entries "secrets" (signs the messages of nodes) and "auth" (signs access tokens).
secret:
  # Default: the name of the release.
  name: ""
  # Whether to create it if it does not exist.  Turn this off for Argo CD and "helm template",
  # which cannot see whether it does.
  generate: true

tls:
  # require, allow (also accept plain text) or none.
  mode: require
  # The secret with the entries tls.crt, tls.key and ca.crt.  Default: the name of the release and "-tls".
  secretName: ""
  # As above.
  generate: true
  # More host names for a certificate that is generated, and the days for which it is valid.
  extraNames: []
  days: 3650

clusterDomain: cluster.local

# Kubernetes refuses to change these after the installation.
storage:
  size: 1Gi
  className: ""

# Variables of the nodes: docs/configuration.md.
env:
  # A pod that is told to stop is not ready, but answers for so long.  In this time all machines
  # learn to send clients elsewhere.
  KVS_DRAIN_S: 10
  # With these limits a node needs at most 0.9 GiB for each group.
  KVS_BODY_BYTES_IN_FLIGHT_MAX: 67108864
  KVS_CONNECTIONS_MAX: 2000

# For each group: the chart multiplies cpu and memory by "groups".
resources:
  requests:
    cpu: 100m
    memory: 128Mi
  limits:
    memory: 1Gi

# Of the service for clients.
serviceType: ClusterIP
# Whether only pods with the label kvs-client or kvs-metrics reach the nodes.
networkPolicy: true

podAnnotations: {}
nodeSelector: {}
tolerations: []
