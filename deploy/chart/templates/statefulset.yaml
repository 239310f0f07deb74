{{- /* The variables of a node, unless "env" has the same name. */}}
{{- define "kvs.variables" -}}
{{- $name := include "kvs.base" . }}
{{- $host := printf "$(POD_NAME).%s.$(POD_NAMESPACE).svc" $name }}
- name: K
  value: {{ .Values.replicas | quote }}
{{- if (.Values.site).join }}
- name: KVS_JOIN
  value: {{ join "," .Values.site.join | quote }}
{{- else }}
# The pods in VIEW found the cluster.  All others join it.
- name: VIEW
  value: {{ include "kvs.first" . }}
- name: KVS_JOIN
  value: {{ include "kvs.first" . }}
{{- end }}
- name: IPPORT
  value: $(POD_NAME){{ include "kvs.suffix" . }}
{{- with (.Values.site).name }}
- name: KVS_SITE
  value: {{ quote . }}
{{- end }}
{{- $site := .Values.site | default dict }}
{{- range $variable, $patterns := dict "KVS_ID_KEYS" $site.idKeys "KVS_LOCAL_KEYS" $site.localKeys "KVS_ORDERED_KEYS" $site.orderedKeys "KVS_MAJORITY_KEYS" .Values.majorityKeys "KVS_EXEMPT_KEYS" .Values.exemptKeys }}
{{- with $patterns }}
- name: {{ $variable }}
  value: {{ uniq . | join "," | quote }}
{{- end }}
{{- end }}
{{- if gt (int .Values.groups) 1 }}
# Each group adds its number to the two Redis ports below.
- name: KVS_GROUPS
  value: {{ .Values.groups | quote }}
{{- end }}
- name: KVS_REDIS_LISTEN
  value: "6379"
- name: KVS_REDIS_ANNOUNCE
  value: {{ $host }}:6379
- name: KVS_SECRET_FILE
  value: /run/kvs/secrets
- name: KVS_AUTH_FILE
  value: /run/kvs/auth
{{- if ne .Values.tls.mode "none" }}
- name: KVS_TLS
  value: {{ .Values.tls.mode }}
- name: KVS_TLS_CERT
  value: /run/tls/tls.crt
- name: KVS_TLS_KEY
  value: /run/tls/tls.key
- name: KVS_TLS_CA
  value: /run/tls/ca.crt
# For the kvs command in the pod.
- name: KVS_NODE
  value: {{ $host }}:8080
- name: KVS_CA
  value: /run/tls/ca.crt
{{- end }}
{{- end }}

{{- include "kvs.checkDependency" . -}}
{{- include "kvs.checkSize" . -}}
{{- include "kvs.checkSite" . -}}
{{- $name := include "kvs.base" . -}}
{{- $tls := ne .Values.tls.mode "none" -}}
{{- $grouped := gt (int .Values.groups) 1 -}}
{{- $env := include "kvs.texts" .Values.env | fromJson -}}
{{- $twice := include "kvs.installedTwice" . | splitList " " -}}
{{- $annotations := dict "prometheus.io/scrape" "true" "prometheus.io/port" "8080" "prometheus.io/path" "/metrics" -}}
{{- if $tls }}{{ $_ := set $annotations "prometheus.io/scheme" "https" }}{{ end -}}
{{- $annotations = mergeOverwrite $annotations (include "kvs.texts" .Values.podAnnotations | fromJson) -}}
# A pod keeps its name and its volume, so a node keeps its identity and its data at any IP address.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{ include "kvs.label" . }}
spec:
  serviceName: {{ $name }}
  replicas: {{ .Values.nodes }}
  # Pods start at the same time.  An update still restarts one after the other.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  minReadySeconds: 5
  selector:
    matchLabels:
      {{ include "kvs.label" . }}
  template:
    metadata:
      labels:
        {{ include "kvs.label" . }}
      annotations:
        {{- toYaml $annotations | nindent 8 }}
    spec:
      {{- include "kvs.pod" . | nindent 6 }}
      # KVS_DRAIN_S, and time to hand over much data. Most stops take a few seconds.
      terminationGracePeriodSeconds: {{ add 300 (int (float64 $env.KVS_DRAIN_S)) }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{ include "kvs.label" . }}
      containers:
        - name: kvs
          {{- include "kvs.container" . | nindent 10 }}
          ports:
            - name: http
              containerPort: 8080
            - name: redis
              containerPort: 6379
            {{- range $name, $port := include "kvs.groupPorts" . | fromYaml }}
            - name: {{ $name }}
              containerPort: {{ $port }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            {{- range include "kvs.variables" . | fromYamlArray }}
            {{- if or (not (hasKey $env .name)) (has .name $twice) }}
            - name: {{ .name }}
              value: {{ .value | quote }}
            {{- end }}
            {{- end }}
            {{- range $variable, $value := $env }}
            - name: {{ $variable }}
              value: {{ $value | quote }}
            {{- end }}
          startupProbe:
            httpGet:
              path: /health/live
              {{- include "kvs.probed" . | nindent 14 }}
            periodSeconds: 1
            timeoutSeconds: 3
            failureThreshold: {{ ternary (int .Values.splitSeconds) 120 $grouped }}
          livenessProbe:
            httpGet:
              path: /health/live
              {{- include "kvs.probed" . | nindent 14 }}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          readinessProbe:
            httpGet:
              path: /health/ready
              {{- include "kvs.probed" . | nindent 14 }}
            periodSeconds: 1
            timeoutSeconds: 1
            failureThreshold: 2
          resources:
            {{- include "kvs.resources" . | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /data
            - name: secrets
              mountPath: /run/kvs
              readOnly: true
            {{- if $tls }}
            - name: tls
              mountPath: /run/tls
              readOnly: true
            {{- end }}
      volumes:
        - name: secrets
          secret:
            secretName: {{ include "kvs.secret" . | toYaml }}
            {{ include "kvs.mode" . }}
        {{- if $tls }}
        - name: tls
          secret:
            secretName: {{ include "kvs.tlsSecret" . | toYaml }}
            {{ include "kvs.mode" . }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
        labels:
          {{ include "kvs.label" . }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . | toYaml }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
