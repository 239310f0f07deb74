{{- /*
Each secret is created if it is missing, and never touched again.  They are hooks, so that they are no
part of the release: "helm rollback" would bring back a revoked line of "auth", and after "helm
uninstall" the volumes that remain open only with their secret.
*/}}
{{- $base := include "kvs.base" . }}
{{- $name := include "kvs.secret" . }}
{{- if and .Values.secret.generate (not (include "kvs.installed" (list . "v1" "Secret" $name) | fromJson)) }}
{{- include "kvs.checkFounder" (list . $name) }}
{{- include "kvs.checkNewSecret" . }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ toYaml $name }}
  labels:
    {{ include "kvs.label" . }}
  annotations:
    {{- include "kvs.once" . | nindent 4 }}
stringData:
  secrets: {{ printf "%s\n" (randAlphaNum 64) | quote }}
  # Line 1 signs the tokens of applications, line 2 those of operators.
  auth: {{ printf "%s\n%s\n" (randAlphaNum 64) (randAlphaNum 64) | quote }}
{{- end }}
{{- $name = include "kvs.tlsSecret" . }}
{{- $tls := .Values.tls }}
{{- if and (ne $tls.mode "none") $tls.generate (not (include "kvs.installed" (list . "v1" "Secret" $name) | fromJson)) }}
{{- include "kvs.checkFounder" (list . $name) }}
{{- include "kvs.checkNewCertificate" . }}
{{- if eq $name (include "kvs.secret" .) }}
{{- fail (printf "tls.secretName: got %s, expected another name than that of the cluster's secret" $name) }}
{{- end }}
{{- $client := printf "%s-client" $base }}
{{- $names := list "localhost" $client (printf "%s.%s" $client .Release.Namespace) }}
{{- /* Also without a balancer: no name can be added later. */}}
{{- $primary := printf "%s-primary" $base }}
{{- $names = concat $names (list $primary (printf "%s.%s" $primary .Release.Namespace)) }}
{{- $addresses := list "127.0.0.1" }}
{{- range $tls.extraNames }}
{{- if regexMatch "^[0-9.]+$|^[^/]*:[^/]*:" . }}
{{- $addresses = append $addresses (trimAll "[]" .) }}
{{- else if regexMatch "^[-_.*A-Za-z0-9]+$" . }}
{{- $names = append $names . }}
{{- else }}
{{- fail (printf "tls.extraNames: got %q, expected a host name or an IP address, without scheme or port" .) }}
{{- end }}
{{- end }}
{{- /* The wildcard covers the pods, however many there will be. */}}
{{- range $host := list $client $primary (printf "*.%s" $base) }}
{{- $inside := printf "%s.%s.svc" $host $.Release.Namespace }}
{{- $names = concat $names (list $inside (printf "%s.%s" $inside $.Values.clusterDomain)) }}
{{- end }}
{{- with (.Values.site).domain }}
{{- $names = append $names (printf "*.%s.%s" $base .) | uniq }}
{{- end }}
{{- $days := required "tls.days: expected for how many days the certificate is valid" $tls.days | int }}
{{- $ca := genCA (printf "%s CA" $base) $days }}
{{- $node := genSignedCert $base $addresses $names $days $ca }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ toYaml $name }}
  labels:
    {{ include "kvs.label" . }}
  annotations:
    {{- include "kvs.once" . | nindent 4 }}
data:
  ca.crt: {{ b64enc $ca.Cert }}
  tls.crt: {{ b64enc $node.Cert }}
  tls.key: {{ b64enc $node.Key }}
{{- end }}
