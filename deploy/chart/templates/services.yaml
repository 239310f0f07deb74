# Gives each pod a host name.  Pods that are not ready have one, too: a node must reach others to
# become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvs.base" . }}
  labels:
    {{ include "kvs.label" . }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  {{- include "kvs.service" . | nindent 2 }}
    {{- range $name, $port := include "kvs.groupPorts" . | fromYaml }}
    - name: {{ $name }}
      port: {{ $port }}
      targetPort: {{ $name }}
    {{- end }}
---
# For clients: leads to any pod that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvs.base" . }}-client
  labels:
    {{ include "kvs.label" . }}
spec:
  {{- if ne .Values.serviceType "ClusterIP" }}
  type: {{ .Values.serviceType }}
  {{- end }}
  {{- include "kvs.service" . | nindent 2 }}
