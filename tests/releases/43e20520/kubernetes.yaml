---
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
---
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
---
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
---
# Made from deploy/chart by deploy/manifests.sh. How to use it: docs/operations/kubernetes.md.
# A pod keeps its name and its volume, so a node keeps its identity and its data at any IP address.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvs
  labels:
    app.kubernetes.io/name: twisted-kvs
spec:
  serviceName: kvs
  replicas: 4
  # Pods start at the same time.  An update still restarts one after the other.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  minReadySeconds: 5
  selector:
    matchLabels:
      app.kubernetes.io/name: twisted-kvs
  template:
    metadata:
      labels:
        app.kubernetes.io/name: twisted-kvs
      annotations:
        prometheus.io/path: /metrics
        prometheus.io/port: "8080"
        prometheus.io/scheme: https
        prometheus.io/scrape: "true"
    spec:
      automountServiceAccountToken: false
      # Otherwise services whose names begin with kvs would set variables named KVS_...
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      # KVS_DRAIN_S, and time to hand over much data. Most stops take a few seconds.
      terminationGracePeriodSeconds: 310
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: twisted-kvs
      containers:
        - name: kvs
          image: twisted-kvs
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          ports:
            - name: http
              containerPort: 8080
            - name: redis
              containerPort: 6379
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: K
              value: "3"
            - name: VIEW
              value: "kvs-0.kvs:8080,kvs-1.kvs:8080,kvs-2.kvs:8080"
            - name: KVS_JOIN
              value: "kvs-0.kvs:8080,kvs-1.kvs:8080,kvs-2.kvs:8080"
            - name: IPPORT
              value: "$(POD_NAME).kvs:8080"
            - name: KVS_REDIS_LISTEN
              value: "6379"
            - name: KVS_REDIS_ANNOUNCE
              value: "$(POD_NAME).kvs.$(POD_NAMESPACE).svc:6379"
            - name: KVS_SECRET_FILE
              value: "/run/kvs/secrets"
            - name: KVS_AUTH_FILE
              value: "/run/kvs/auth"
            - name: KVS_TLS
              value: "require"
            - name: KVS_TLS_CERT
              value: "/run/tls/tls.crt"
            - name: KVS_TLS_KEY
              value: "/run/tls/tls.key"
            - name: KVS_TLS_CA
              value: "/run/tls/ca.crt"
            - name: KVS_NODE
              value: "$(POD_NAME).kvs.$(POD_NAMESPACE).svc:8080"
            - name: KVS_CA
              value: "/run/tls/ca.crt"
            - name: KVS_DRAIN_S
              value: "10"
          startupProbe:
            httpGet:
              path: /health/live
              port: http
              scheme: HTTPS
            periodSeconds: 1
            timeoutSeconds: 3
            failureThreshold: 120
          livenessProbe:
            httpGet:
              path: /health/live
              port: http
              scheme: HTTPS
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          readinessProbe:
            httpGet:
              path: /health/ready
              port: http
              scheme: HTTPS
            periodSeconds: 1
            timeoutSeconds: 1
            failureThreshold: 2
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 100m
              memory: 128Mi
          volumeMounts:
            - name: data
              mountPath: /data
            - name: secrets
              mountPath: /run/kvs
              readOnly: true
            - name: tls
              mountPath: /run/tls
              readOnly: true
      volumes:
        - name: secrets
          secret:
            secretName: kvs
            defaultMode: 0440
        - name: tls
          secret:
            secretName: kvs-tls
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: data
        labels:
          app.kubernetes.io/name: twisted-kvs
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 1Gi
