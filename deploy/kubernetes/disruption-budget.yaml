# Made from deploy/chart by deploy/manifests.sh. How to use it: docs/operations/kubernetes.md.
# Draining machines evicts one node at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvs
  labels:
    app.kubernetes.io/name: twisted-kvs
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: twisted-kvs
