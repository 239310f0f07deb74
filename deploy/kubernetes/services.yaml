# Made from deploy/chart by deploy/manifests.sh. How to use it: docs/operations/kubernetes.md.
# Gives each pod a host name.  Pods that are not ready have one, too: a node must reach others to
# become ready.
apiVersion: v1
kind: Service
metadata:
  name: kvs
  labels:
    app.kubernetes.io/name: twisted-kvs
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: twisted-kvs
  ports:
    - name: http
      port: 8080
      targetPort: http
    - name: redis
      port: 6379
      targetPort: redis
---
# For clients: leads to any pod that is ready.
apiVersion: v1
kind: Service
metadata:
  name: kvs-client
  labels:
    app.kubernetes.io/name: twisted-kvs
spec:
  selector:
    app.kubernetes.io/name: twisted-kvs
  ports:
    - name: http
      port: 8080
      targetPort: http
    - name: redis
      port: 6379
      targetPort: redis
