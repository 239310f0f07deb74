# Adds TLS to the StatefulSet; docs/operations/tls.md has the commands and the secret.  The nodes
# still accept plain text: clients change over before KVS_TLS becomes "require".
spec:
  template:
    metadata:
      annotations:
        prometheus.io/scheme: https
    spec:
      containers:
        - name: kvs
          env:
            - name: KVS_TLS
              value: allow
            - name: KVS_TLS_CERT
              value: /run/tls/node.crt
            - name: KVS_TLS_KEY
              value: /run/tls/node.key
            - name: KVS_TLS_CA
              value: /run/tls/ca.crt
          startupProbe:
            httpGet:
              scheme: HTTPS
          livenessProbe:
            httpGet:
              scheme: HTTPS
          readinessProbe:
            httpGet:
              scheme: HTTPS
          volumeMounts:
            - name: tls
              mountPath: /run/tls
              readOnly: true
      volumes:
        - name: tls
          secret:
            secretName: kvs-tls
            defaultMode: 0440
