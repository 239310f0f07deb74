{{/* A value as text.  Helm reads 67108864 as a float, and would print 6.7108864e+07. */}}
{{- define "kvs.text" -}}
{{ if kindIs "string" . }}{{ . }}{{ else }}{{ toJson . }}{{ end }}
{{- end }}

{{/* A map as JSON, with its values as text, and without those that are null. */}}
{{- define "kvs.texts" -}}
{{- $texts := dict }}
{{- range $key, $value := . }}
{{- if not (kindIs "invalid" $value) }}{{ $_ := set $texts $key (include "kvs.text" $value) }}{{ end }}
{{- end }}
{{- toJson $texts }}
{{- end }}

{{/* The ports that a pod with groups has besides "http" and "redis". */}}
{{- define "kvs.groupPorts" -}}
{{- $groups := int .Values.groups }}
{{- if gt $groups 1 }}
{{- range $n := until $groups }}
group-{{ $n }}: {{ add 8081 $n }}
{{- if $n }}
redis-{{ $n }}: {{ add 6379 $n }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* The HTTP ports of a pod, for a network policy.  A range cannot have a name. */}}
{{- define "kvs.httpPorts" -}}
- protocol: TCP
{{- if gt (int .Values.groups) 1 }}
  port: 8080
  endPort: {{ add 8080 .Values.groups }}
{{- else }}
  port: http
{{- end }}
{{- end }}

{{/* "resources", with cpu and memory for all groups. */}}
{{- define "kvs.resources" -}}
{{- $resources := deepCopy (.Values.resources | default dict) }}
{{- if gt (int .Values.groups) 1 }}
{{- range $amounts := list $resources.requests $resources.limits }}
{{- range $name, $amount := pick ($amounts | default dict) "cpu" "memory" }}
{{- $text := include "kvs.text" $amount }}
{{- $number := regexFind "^[0-9.]+" $text }}
{{- $_ := set $amounts $name (print (toJson (mulf $number $.Values.groups)) (trimPrefix $number $text)) }}
{{- end }}
{{- end }}
{{- end }}
{{- toYaml $resources }}
{{- end }}

{{/* Where a probe asks. */}}
{{- define "kvs.probed" -}}
port: http
{{- if ne .Values.tls.mode "none" }}
scheme: HTTPS
{{- end }}
{{- end }}

{{/* What the pods of the nodes and the pods of the jobs have in common. */}}
{{- define "kvs.pod" -}}
automountServiceAccountToken: false
# Otherwise services whose names begin with kvs would set variables named KVS_...
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  {{- if ne (toString .Values.userId) "auto" }}
  {{- $user := int64 (.Values.userId | default 10001) }}
  runAsUser: {{ $user }}
  runAsGroup: {{ $user }}
  fsGroup: {{ $user }}
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- $pull := list }}
{{- range concat (.Values.imagePullSecrets | default list) ((.Values.global).imagePullSecrets | default list) }}
{{- $pull = append $pull (ternary (dict "name" .) . (kindIs "string" .)) }}
{{- end }}
{{- with uniq $pull }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- range $field := list "nodeSelector" "tolerations" }}
{{- with get $.Values $field }}
{{ $field }}: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}

{{- define "kvs.container" -}}
{{- $image := .Values.image }}
{{- /* As Docker tells a registry from a directory. */}}
{{- if and (.Values.global).imageRegistry (not (regexMatch "^([^/]*[.:][^/]*|localhost)/" $image)) }}
{{- $image = printf "%s/%s" (trimSuffix "/" .Values.global.imageRegistry) $image }}
{{- end -}}
image: {{ $image }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{/* The mode of files with secrets.  A platform that chooses the user may set no fsGroup. */}}
{{- define "kvs.mode" -}}
defaultMode: {{ ternary "0444" "0440" (eq (toString .Values.userId) "auto") }}
{{- end }}

{{/* With this volume at /run/kvs and these variables, a job signs its own token and trusts the nodes. */}}
{{- define "kvs.accessVolume" -}}
- name: access
  projected:
    {{ include "kvs.mode" . }}
    sources:
      - secret:
          name: {{ include "kvs.secret" . | toYaml }}
          items: [{key: auth, path: auth}]
      {{- if ne .Values.tls.mode "none" }}
      - secret:
          name: {{ include "kvs.tlsSecret" . | toYaml }}
          items: [{key: ca.crt, path: ca.crt}]
      {{- end }}
{{- end }}

{{- define "kvs.accessVariables" -}}
- name: KVS_AUTH_FILE
  value: /run/kvs/auth
{{- if ne .Values.tls.mode "none" }}
- name: KVS_CA
  value: /run/kvs/ca.crt
{{- end }}
{{- end }}

{{/* Annotations of an object that Helm creates before the release, and never changes or deletes. */}}
{{- define "kvs.once" -}}
helm.sh/hook: pre-install,pre-upgrade
# Any value but the default, with which Helm would replace an object that exists.
helm.sh/hook-delete-policy: never
{{- end }}

{{- define "kvs.service" -}}
selector:
  {{ include "kvs.label" . }}
ports:
  - name: http
    port: 8080
    targetPort: http
  - name: redis
    port: 6379
    targetPort: redis
{{- end }}
