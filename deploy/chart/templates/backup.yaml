{{- /* The defaults of values.yaml once more: "--reuse-values" gives a release of 0.3.0 none of them. */}}
{{- $defaults := dict "schedule" "17 3 * * *" "keep" 7 "timeoutSeconds" 21600 "size" "10Gi" }}
{{- $backup := merge (deepCopy (.Values.backup | default dict)) $defaults }}
{{- if $backup.enabled }}
{{- $name := include "kvs.backup" . }}
{{- if not (or $backup.claim .Values.secret.generate) }}
{{- fail "backup.claim: expected the name of a claim that you have created, because secret.generate is false. Argo CD would replace a claim of the chart at each sync" }}
{{- end }}
{{- if not (or $backup.claim (include "kvs.installed" (list . "v1" "PersistentVolumeClaim" $name) | fromJson)) }}
{{- /*
As a hook it outlives the release, and "--wait" does not wait for it: many storage classes bind a claim
only when a pod uses it.  It lacks the label by which operators delete the claims of the nodes.
*/}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}
  annotations:
    {{- include "kvs.once" . | nindent 4 }}
spec:
  accessModes: [ReadWriteOnce]
  {{- with $backup.className | default .Values.storage.className }}
  storageClassName: {{ . | toYaml }}
  {{- end }}
  resources:
    requests:
      storage: {{ $backup.size }}
{{- end }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}
  labels:
    {{ include "kvs.label" . }}
spec:
  schedule: {{ $backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      activeDeadlineSeconds: {{ int $backup.timeoutSeconds }}
      backoffLimit: 3
      template:
        metadata:
          labels:
            kvs-client: "true"
        spec:
          {{- include "kvs.pod" . | nindent 10 }}
          # The pod of a failed attempt stays, with its log.
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "kvs.container" . | nindent 14 }}
              command:
                - sh
                - -c
                - |
                  {{- .Files.Get "files/backup.sh" | nindent 18 }}
                - backup
                # Clusters may share a claim.
                - /backup/{{ include "kvs.base" . }}
                - {{ int $backup.keep | quote }}
              env:
                {{- include "kvs.accessVariables" . | nindent 16 }}
                - name: KVS_NODE
                  value: {{ include "kvs.base" . }}-client:8080
              resources:
                requests:
                  cpu: 100m
                  memory: 128Mi
                limits:
                  memory: 1Gi
              volumeMounts:
                - name: access
                  mountPath: /run/kvs
                  readOnly: true
                - name: backup
                  mountPath: /backup
          volumes:
            {{- include "kvs.accessVolume" . | nindent 12 }}
            - name: backup
              persistentVolumeClaim:
                claimName: {{ $backup.claim | default $name | toYaml }}
{{- end }}
