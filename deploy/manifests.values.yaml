# With these values deploy/manifests.sh makes deploy/kubernetes/ from the chart.
nodes: 4
# kubectl neither replaces a job nor sees whether a secret exists.
membersJob: false
secret:
  generate: false
tls:
  generate: false
