{{/*
Takes the context, an API version, a kind and a name.  Returns that object as JSON, or {} if there is
none.  Argo CD and "helm template" never see one.
*/}}
{{- define "kvs.installed" -}}
{{- $root := first . }}
{{- lookup (index . 1) (index . 2) $root.Release.Namespace (last .) | toJson }}
{{- end }}

{{/*
Refuses "enabled: false" without effect, and two aliases of the chart with one name.  All charts of a
release share ".Release".
*/}}
{{- define "kvs.checkDependency" -}}
{{- if eq (toString .Values.enabled) "false" }}
{{- fail (printf "enabled: got false, which needs \"condition: %s.enabled\" in the dependencies of the parent chart" .Chart.Name) }}
{{- end }}
{{- $name := include "kvs.base" . }}
{{- $key := printf "twisted-kvs/%s" $name }}
{{- $other := get .Release $key | default .Template.BasePath }}
{{- if ne $other .Template.BasePath }}
{{- fail (printf "nameOverride: %s and %s would both name their objects %s. Set nameOverride for each of them that is not installed yet" (dir $other) (dir .Template.BasePath) $name) }}
{{- end }}
{{- $_ := set .Release $key .Template.BasePath }}
{{- end }}

{{/*
Refuses fewer groups than the pods have, with which none would start; more nodes than the guarantees
cover; and to stop so many pods that they could be all replicas of a group.
*/}}
{{- define "kvs.checkSize" -}}
{{- $installed := include "kvs.installed" (list . "apps/v1" "StatefulSet" (include "kvs.base" .)) | fromJson }}
{{- $pods := dig "spec" "replicas" 0 $installed | int }}
{{- $nodes := int .Values.nodes }}
{{- if gt $nodes (max 16 $pods) }}
{{- fail (printf "nodes: got %d, expected at most 16: the guarantees cover no more members" $nodes) }}
{{- end }}
{{- $copies := get (.Values.env | default dict) "K" | default .Values.replicas }}
{{- range $container := dig "spec" "template" "spec" "containers" list $installed }}
{{- range $container.env }}
{{- /* Replicas that the same upgrade adds have no data yet. */}}
{{- if eq .name "K" }}{{ $copies = min $copies .value }}{{ end }}
{{- if and (eq .name "KVS_GROUPS") (gt (int .value) (int $.Values.groups)) }}
{{- fail (printf "groups: got %v, expected at least %s: groups cannot be joined. If no pod has split its store yet, use helm rollback" $.Values.groups .value) }}
{{- end }}
{{- end }}
{{- end }}
{{- $least := add1 (sub $pods (max 1 $copies)) }}
{{- if lt $nodes $least }}
{{- fail (printf "nodes: got %d, expected at least %d: all replicas of a key could stop at once. Lower it in smaller steps, or first run kvs remove for the surplus pods, then kubectl scale" $nodes $least) }}
{{- end }}
{{- end }}

{{/* Refuses values of "site" with which the pods could not join, or could not open their volumes. */}}
{{- define "kvs.checkSite" -}}
{{- $site := .Values.site | default dict }}
{{- $env := .Values.env | default dict }}
{{- if and $site.join .Values.networkPolicy (not $site.peers) }}
{{- fail "site.peers: is empty, so the network policy would block site.join. Name the nodes of the other sites, in each release" }}
{{- end }}
{{- $installed := include "kvs.installed" (list . "apps/v1" "StatefulSet" (include "kvs.base" .)) | fromJson }}
{{- $old := dict }}
{{- range dig "spec" "template" "spec" "containers" list $installed }}
{{- range .env }}{{ $_ := set $old .name .value }}{{ end }}
{{- end }}
{{- $ipport := $env.IPPORT | default (print "$(POD_NAME)" (include "kvs.suffix" .)) }}
{{- if and (or $site.domain $old.KVS_SITE) $old.IPPORT (ne (toString $old.IPPORT) $ipport) }}
{{- fail (printf "site.domain: the nodes would be named %s, but their volumes open only for %s" $ipport $old.IPPORT) }}
{{- end }}
{{- $name := $env.KVS_SITE | default $site.name | default "" | toString }}
{{- if and $old.KVS_SITE (not (has $old.KVS_SITE (list $name (toString $env.KVS_OLD_SITE)))) }}
{{- fail (printf "site.name: got %q, but the pods have %q. To move them on purpose, set env.KVS_OLD_SITE=%s" $name $old.KVS_SITE $old.KVS_SITE) }}
{{- end }}
{{- end }}

{{/* Takes the context and the name of a secret.  Refuses to generate it for a site that joins. */}}
{{- define "kvs.checkFounder" -}}
{{- if ((first .).Values.site).join }}
{{- fail (printf "site.join: the secret %s does not exist, and the other sites would refuse a new one. Copy it from the first site" (last .)) }}
{{- end }}
{{- end }}

{{/*
The variables that the installed pods list twice, as the chart of 0.3.0 did with those that "env"
replaces.  They stay so: if one entry went, the patch that Helm 3 sends would delete both.
*/}}
{{- define "kvs.installedTwice" -}}
{{- $installed := include "kvs.installed" (list . "apps/v1" "StatefulSet" (include "kvs.base" .)) | fromJson }}
{{- $seen := dict }}
{{- range dig "spec" "template" "spec" "containers" list $installed }}
{{- range .env }}
{{- if hasKey $seen .name }} {{ .name }}{{ end }}
{{- $_ := set $seen .name true }}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes the context and the name of a volume.  Returns the secret that the installed pods mount there. */}}
{{- define "kvs.mounted" -}}
{{- $root := first . }}
{{- $installed := include "kvs.installed" (list $root "apps/v1" "StatefulSet" (include "kvs.base" $root)) | fromJson }}
{{- range dig "spec" "template" "spec" "volumes" list $installed }}
{{- if eq .name (last $) }}{{ dig "secret" "secretName" "" . }}{{ end }}
{{- end }}
{{- end }}

{{/* Refuses a new secret for a cluster that has data: its volumes open only with their own. */}}
{{- define "kvs.checkNewSecret" -}}
{{- $missing := printf "secret.name: the secret %s does not exist, and a new one would not open the volumes" (include "kvs.secret" .) }}
{{- with include "kvs.mounted" (list . "secrets") }}
{{- fail (printf "%s. The pods use the secret %s: name that one, or create a copy of it first" $missing .) }}
{{- end }}
{{- $name := printf "data-%s-0" (include "kvs.base" .) }}
{{- $claim := include "kvs.installed" (list . "v1" "PersistentVolumeClaim" $name) | fromJson }}
{{- /* A claim without the label was made by hand, for a first installation. */}}
{{- $label := dig "metadata" "labels" "app.kubernetes.io/name" "" $claim }}
{{- if and (hasPrefix "twisted-kvs" $label) (not $claim.metadata.deletionTimestamp) }}
{{- fail (printf "%s of an earlier installation, such as %s. Name their secret, or delete their claims, and with them all their data" $missing $name) }}
{{- end }}
{{- end }}

{{/* Refuses a new CA by mistake.  To get one on purpose, an operator deletes the secret in use. */}}
{{- define "kvs.checkNewCertificate" -}}
{{- $name := include "kvs.tlsSecret" . }}
{{- $used := include "kvs.mounted" (list . "tls") | default $name }}
{{- if ne $used $name }}
{{- fail (printf "tls.secretName: the secret %s does not exist, and no client would trust a new CA. The pods use the secret %s: name that one, or create the other one first" $name $used) }}
{{- end }}
{{- end }}

{{/* Is empty if the release has no balancer. */}}
{{- define "kvs.hasBalancer" -}}
{{- $wanted := toString (.Values.balancer).enabled }}
{{- if or (eq $wanted "true") (and (eq $wanted "auto") (le (int .Values.groups) 1)) }}true{{ end }}
{{- end }}

{{/* Refuses a balancer that clients could not use.  Only the chart's own certificate is examined. */}}
{{- define "kvs.checkBalancer" -}}
{{- if gt (int .Values.groups) 1 }}
{{- fail "balancer.enabled: got true, expected false with groups: each group has its own primary, which clients of Redis Cluster find themselves" }}
{{- end }}
{{- $secret := include "kvs.installed" (list . "v1" "Secret" (include "kvs.tlsSecret" .)) | fromJson }}
{{- if and (ne .Values.tls.mode "none") .Values.tls.generate (dig "metadata" "annotations" "helm.sh/hook" "" $secret) }}
{{- $host := printf "%s-primary" (include "kvs.base" .) }}
{{- /* Helm cannot parse a certificate, but its names are plain text in DER. */}}
{{- $first := dig "data" "tls.crt" "" $secret | b64dec | regexFind "-\\s[^-]+" | trimPrefix "-" | nospace | b64dec }}
{{- if not (contains $host $first) }}
{{- fail (printf "balancer.enabled: the certificate in the secret %s lacks the name %s, so clients would refuse it. Replace it, or delete the secret to get a new one with a new CA. If clients use another name, set tls.generate=false; to do without the balancer, balancer.enabled=false" $secret.metadata.name $host) }}
{{- end }}
{{- end }}
{{- end }}
