# Made from deploy/chart by deploy/manifests.sh. How to use it: docs/operations/kubernetes.md.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: kvs
  labels:
    app.kubernetes.io/name: twisted-kvs
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: twisted-kvs
  policyTypes: [Ingress, Egress]
  ingress:
    # The other nodes, and pods of any namespace that read the metrics.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: twisted-kvs
        - namespaceSelector: {}
          podSelector:
            matchLabels:
              kvs-metrics: "true"
      ports:
        - protocol: TCP
          port: http
    # Clients in this namespace.
    - from:
        - podSelector:
            matchLabels:
              kvs-client: "true"
      ports:
        - protocol: TCP
          port: http
        - protocol: TCP
          port: redis
  egress:
    - to:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: twisted-kvs
      ports:
        # By number: not every network knows the names of other pods' ports.
        - protocol: TCP
          port: 8080
    # DNS, by which nodes find each other.
    - ports:
        - protocol: UDP
          port: 53
        - protocol: TCP
          port: 53
