{{- /*
This is no hook: "helm upgrade --wait" runs hooks after all pods are ready, and a node that was
removed earlier becomes ready only after the job has added it.

A job cannot be changed.  So its name has a hash of its pod, and Helm replaces it when that changes.
*/}}
{{- define "kvs.membersPod" -}}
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
        - {{ include "kvs.base" . | quote }}
        - {{ .Values.nodes | quote }}
        - {{ include "kvs.text" ((.Values.env).KVS_DRAIN_S | default 1) | quote }}
        - {{ .Values.groups | quote }}
        - {{ include "kvs.suffix" . | quote }}
      env:
        {{- include "kvs.accessVariables" . | nindent 8 }}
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
    {{- include "kvs.accessVolume" . | nindent 4 }}
{{- end }}
{{- if .Values.membersJob }}
{{- $pod := include "kvs.membersPod" . }}
apiVersion: batch/v1
kind: Job
metadata:
  {{- /* The name becomes a label of the pod, which has at most 63 characters. */}}
  name: {{ include "kvs.shorten" (list (include "kvs.base" .) 46) }}-members-{{ sha256sum $pod | trunc 8 }}
  labels:
    {{ include "kvs.label" . }}
spec:
  template:
    {{- $pod | nindent 4 }}
{{- end }}
