# Draining machines evicts one node at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "kvs.base" . }}
  labels:
    {{ include "kvs.label" . }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{ include "kvs.label" . }}
