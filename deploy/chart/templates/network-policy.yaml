{{- if .Values.networkPolicy -}}
{{- $grouped := gt (int .Values.groups) 1 -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "kvs.base" . }}
  labels:
    {{ include "kvs.label" . }}
spec:
  podSelector:
    matchLabels:
      {{ include "kvs.label" . }}
  policyTypes: [Ingress, Egress]
  ingress:
    # The other nodes, and pods of any namespace that read the metrics.
    - from:
        - podSelector:
            matchLabels:
              {{ include "kvs.label" . }}
        {{- with (.Values.site).peers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        - namespaceSelector: {}
          podSelector:
            matchLabels:
              kvs-metrics: "true"
      ports:
        {{- include "kvs.httpPorts" . | nindent 8 }}
    # Clients in this namespace.
    - from:
        - podSelector:
            matchLabels:
              kvs-client: "true"
      ports:
        {{- include "kvs.httpPorts" . | nindent 8 }}
        - protocol: TCP
          {{- if $grouped }}
          port: 6379
          endPort: {{ add 6378 .Values.groups }}
          {{- else }}
          port: redis
          {{- end }}
  egress:
    - to:
        - podSelector:
            matchLabels:
              {{ include "kvs.label" . }}
        {{- with (.Values.site).peers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports:
        # By number: not every network knows the names of other pods' ports.
        - protocol: TCP
          port: 8080
          {{- if $grouped }}
          endPort: {{ add 8080 .Values.groups }}
          {{- end }}
    # DNS, by which nodes find each other.
    - ports:
        - protocol: UDP
          port: 53
        - protocol: TCP
          port: 53
{{- end }}
