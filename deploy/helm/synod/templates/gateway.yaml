{{- /* The gateways for Redis clients. After --reuse-values from an older chart, their values are missing. */}}
{{- $gateway := .Values.gateway | default dict }}
{{- if gt (int $gateway.replicas) 0 }}
{{- $gateway = merge (dict) $gateway (dict "flags" list "env" dict "resources" dict) }}
{{- include "synod.checkGateway" (dict "gateway" $gateway "config" .Values.config) }}
{{- $name := print (include "synod.name" .) "-redis" }}
{{- $labels := printf "{ %s, app.kubernetes.io/component: gateway }" (include "synod.labels" .) }}
apiVersion: v1
kind: Service
metadata: { name: {{ $name }}, labels: {{ $labels }} }
spec:
  selector: {{ $labels }}
  ports: [{ name: redis, port: 6379 }]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: {{ $name }}, labels: {{ $labels }} }
spec:
  maxUnavailable: 1
  # A gateway that isn't ready serves nobody, so it must not block the drain of a machine.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector: { matchLabels: {{ $labels }} }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: {{ $name }}, labels: {{ $labels }} }
spec:
  replicas: {{ int $gateway.replicas }}
  # An old pod goes only when a new one has reached the cluster.
  strategy: { type: RollingUpdate, rollingUpdate: { maxUnavailable: 0 } }
  selector: { matchLabels: {{ $labels }} }
  template:
    metadata: { labels: {{ $labels }} }
    spec:
      {{- include "synod.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      securityContext: {{ toJson .Values.podSecurityContext }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      {{- with .Values.antiAffinityKey }}
      # Gateways may outnumber the machines, so this is only a preference.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: {{ quote . }}
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: {{ $labels }} }
          matchLabelKeys: [pod-template-hash]
      {{- end }}
      containers:
        - name: kvredis
          image: {{ include "synod.image" . | quote }}
          {{- include "synod.container" . | nindent 10 }}
          command: {{ concat (list "kvredis") (toStrings $gateway.flags) | toJson }}
          {{- $endpoints := printf "%s:7101" (include "synod.name" .) }}
          {{- $defaults := dict "KVCTL_ENDPOINTS" $endpoints "KVREDIS_LISTEN" "0.0.0.0:6379" "KVREDIS_METRICS" "0.0.0.0:7601" }}
          env:
            {{- range $key, $value := merge (dict) $gateway.env $defaults }}
            - { name: {{ quote $key }}, value: {{ quote $value }} }
            {{- end }}
          ports: [{ name: redis, containerPort: 6379 }, { name: http, containerPort: 7601 }]
          resources: {{ toJson $gateway.resources }}
      {{- if or $gateway.secret $gateway.secrets }}
          volumeMounts: {{- include "synod.secretMounts" $gateway | nindent 12 }}
      volumes: {{- include "synod.secretVolumes" $gateway | nindent 8 }}
      {{- end }}
{{- end }}
