{{/*
The label of the nodes' pods.  It differs between releases.  For the release "kvs" it is the one of
the manifests of 0.2.0, because the selector of a StatefulSet cannot be changed.
*/}}
{{- define "kvs.label" -}}
app.kubernetes.io/name: twisted-kvs{{ if ne .Release.Name "kvs" }}-{{ .Release.Name }}{{ end }}
{{- end }}

{{- define "kvs.secret" -}}
{{ .Values.secret.name | default .Release.Name }}
{{- end }}

{{- define "kvs.tlsSecret" -}}
{{ .Values.tls.secretName | default (printf "%s-tls" .Release.Name) }}
{{- end }}

{{/* The nodes that found the cluster.  They never change, so scaling restarts no pod. */}}
{{- define "kvs.first" -}}
{{ range $n := until 3 }}{{ if $n }},{{ end }}{{ $.Release.Name }}-{{ $n }}.{{ $.Release.Name }}:8080{{ end }}
{{- end }}

{{/* An entry of "env" as text.  Helm reads 67108864 as a float, and would print 6.7108864e+07. */}}
{{- define "kvs.text" -}}
{{ if kindIs "string" . }}{{ . }}{{ else }}{{ toJson . }}{{ end }}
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
{{- $resources := deepCopy .Values.resources }}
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

{{/*
Refuses fewer groups than the pods have, with which none would start, and to stop so many
pods that they could be all replicas of a group.
*/}}
{{- define "kvs.checkGroups" -}}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- range $container := dig "spec" "template" "spec" "containers" list $installed }}
{{- $copies := $.Values.replicas }}
{{- range $container.env }}
{{- if eq .name "K" }}{{ $copies = min $copies .value }}{{ end }}
{{- end }}
{{- range $container.env }}
{{- if and (eq .name "KVS_GROUPS") (gt (int .value) (int $.Values.groups)) }}
{{- fail (printf "groups: got %v, expected at least %s: groups cannot be joined. If no pod has split its store yet, use helm rollback" $.Values.groups .value) }}
{{- end }}
{{- $least := add1 (sub $installed.spec.replicas $copies) }}
{{- if and (eq .name "KVS_GROUPS") (gt (int .value) 1) (lt (int64 $.Values.nodes) $least) }}
{{- fail (printf "nodes: got %v, expected at least %d: all replicas of a group could stop at once. First run kvs remove for the surplus pods, then kubectl scale" $.Values.nodes $least) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* Where a probe asks. */}}
{{- define "kvs.probed" -}}
port: http
{{- if ne .Values.tls.mode "none" }}
scheme: HTTPS
{{- end }}
{{- end }}

{{/* What the pods of the nodes and the pod of the job have in common. */}}
{{- define "kvs.pod" -}}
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
{{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" }}
{{- with get $.Values $field }}
{{ $field }}: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}

{{- define "kvs.container" -}}
image: {{ .Values.image }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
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
