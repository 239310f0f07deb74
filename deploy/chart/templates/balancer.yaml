{{- /*
HAProxy finds the primary by DNS and health checks.  A label on the primary's pod would need rights
in Kubernetes.  The defaults are here because "helm upgrade --reuse-values" ignores new ones.
*/}}
{{- if include "kvs.hasBalancer" . }}
{{- include "kvs.checkBalancer" . }}
{{- $name := printf "%s-primary" (include "kvs.base" .) }}
{{- $label := printf "app.kubernetes.io/name: %s" $name }}
{{- $config := tpl (.Files.Get "files/haproxy.cfg") . }}
{{- $image := .Values.balancer.image | default "haproxy:3.0-alpine" }}
{{- $values := set (pick .Values "global" "imagePullPolicy") "image" $image }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels:
    {{ $label }}
data:
  haproxy.cfg: |
    {{- $config | nindent 4 }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels:
    {{ $label }}
spec:
  replicas: {{ .Values.balancer.pods | default 2 }}
  selector:
    matchLabels:
      {{ $label }}
  template:
    metadata:
      labels:
        {{ $label }}
        kvs-client: "true"
      annotations:
        # HAProxy reads its file only at the start.
        checksum/config: {{ sha256sum $config | quote }}
    spec:
      {{- include "kvs.pod" . | nindent 6 }}
      # Redis clients keep their connections, so it is no use to wait for them.
      terminationGracePeriodSeconds: 10
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{ $label }}
      containers:
        - name: haproxy
          {{- include "kvs.container" (dict "Values" $values) | nindent 10 }}
          command: [haproxy, -W, -db, -f, /run/balancer/haproxy.cfg]
          ports:
            - name: redis
              containerPort: 6379
          readinessProbe:
            httpGet:
              port: 8080
            # Until its first check, HAProxy takes each pod for the primary.
            initialDelaySeconds: 3
            periodSeconds: 2
          lifecycle:
            # In this time all machines learn to send clients elsewhere.
            preStop:
              exec:
                command: [sleep, "5"]
          resources:
            {{- with .Values.balancer.resources }}
            {{- toYaml . | nindent 12 }}
            {{- else }}
            requests: {cpu: 50m, memory: 64Mi}
            # Two buffers of 16 KiB for each connection.
            limits: {memory: 512Mi}
            {{- end }}
          volumeMounts:
            - name: config
              mountPath: /run/balancer
      volumes:
        - name: config
          configMap:
            name: {{ $name }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{ $label }}
spec:
  type: {{ .Values.serviceType }}
  selector:
    {{ $label }}
  ports:
    - name: redis
      port: 6379
      targetPort: redis
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels:
    {{ $label }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{ $label }}
{{- if .Values.networkPolicy }}
---
# Without this, any pod could reach the nodes through the balancer.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  labels:
    {{ $label }}
spec:
  podSelector:
    matchLabels:
      {{ $label }}
  ingress:
    - from:
        - podSelector:
            matchLabels:
              kvs-client: "true"
      ports:
        - protocol: TCP
          port: redis
{{- end }}
{{- end }}
