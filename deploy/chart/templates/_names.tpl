{{/* Takes a text and a length.  A longer text is cut, and a hash keeps it unique. */}}
{{- define "kvs.shorten" -}}
{{- $text := first . }}
{{- if gt (len $text) (last .) }}
{{- $text = printf "%s-%s" (trunc (int (sub (last .) 9)) $text | trimAll "-") (sha256sum $text | trunc 8) }}
{{- end }}
{{- $text }}
{{- end }}

{{/*
The name of the StatefulSet, with which all other names begin.  It does not depend on an alias of the
chart: an installed cluster would lose its volumes with its name.  51 characters fit into "kvs.label".
*/}}
{{- define "kvs.base" -}}
{{- $name := .Values.fullnameOverride | default (list .Release.Name .Values.nameOverride | compact | join "-") }}
{{- include "kvs.shorten" (list (replace "." "-" $name) 51) }}
{{- end }}

{{/*
The label of the nodes' pods.  It differs between clusters.  For the name "kvs" it is the one of
the manifests of 0.2.0, because the selector of a StatefulSet cannot be changed.
*/}}
{{- define "kvs.label" -}}
{{- $name := include "kvs.base" . -}}
app.kubernetes.io/name: twisted-kvs{{ if ne $name "kvs" }}-{{ $name }}{{ end }}
{{- end }}

{{- define "kvs.secret" -}}
{{ .Values.secret.name | default (include "kvs.base" .) }}
{{- end }}

{{- define "kvs.tlsSecret" -}}
{{ .Values.tls.secretName | default (printf "%s-tls" (include "kvs.base" .)) }}
{{- end }}

{{/* Kubernetes allows a CronJob 52 characters. */}}
{{- define "kvs.backup" -}}
{{ include "kvs.shorten" (list (include "kvs.base" .) 45) }}-backup
{{- end }}

{{/* What follows the name of a pod in the name of its node. */}}
{{- define "kvs.suffix" -}}
.{{ include "kvs.base" . }}{{ with (.Values.site).domain }}.{{ . }}{{ end }}:8080
{{- end }}

{{/* The nodes that found the cluster.  They never change, so scaling restarts no pod. */}}
{{- define "kvs.first" -}}
{{- $name := include "kvs.base" . -}}
{{ range $n := until 3 }}{{ if $n }},{{ end }}{{ $name }}-{{ $n }}{{ include "kvs.suffix" $ }}{{ end }}
{{- end }}
