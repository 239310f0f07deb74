{{- /*
This is no hook: "helm upgrade --wait" runs hooks after all pods are ready, and a node that was
removed earlier becomes ready only after the job has added it.

A job cannot be changed.  So its name has a hash of its pod, and Helm replaces it when that changes.
*/}}
{{- define "kvs.membersPod" -}}
{{- $tls := ne .Values.tls.mode "none" -}}
metadata:
  labels:
    kvs-client: "true"
spec:
  {{- include "kvs.pod" . | nindent 2 }}
  restartPolicy: OnFailure
  containers:
    - name: members
      {{- include "kvs.container" . | nindent 6 }}
      command:
        - python3
        - -c
        - |
          {{- .Files.Get "files/members.py" | nindent 10 }}
        - {{ .Release.Name | quote }}
        - {{ .Values.nodes | quote }}
        - {{ include "kvs.text" (.Values.env.KVS_DRAIN_S | default 1) | quote }}
        - {{ .Values.groups | quote }}
      env:
        - name: KVS_AUTH_FILE
          value: /run/kvs/auth
        {{- if $tls }}
        - name: KVS_CA
          value: /run/kvs/ca.crt
        {{- end }}
      resources:
        requests:
          cpu: 10m
          memory: 64Mi
        limits:
          memory: 128Mi
      volumeMounts:
        - name: access
          mountPath: /run/kvs
          readOnly: true
  volumes:
    - name: access
      projected:
        defaultMode: 0440
        sources:
          - secret:
              name: {{ include "kvs.secret" . }}
              items: [{key: auth, path: auth}]
          {{- if $tls }}
          - secret:
              name: {{ include "kvs.tlsSecret" . }}
              items: [{key: ca.crt, path: ca.crt}]
          {{- end }}
{{- end }}
{{- if .Values.membersJob }}
{{- $pod := include "kvs.membersPod" . }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-members-{{ sha256sum $pod | trunc 8 }}
  labels:
    {{ include "kvs.label" . }}
spec:
  template:
    {{- $pod | nindent 4 }}
{{- end }}
