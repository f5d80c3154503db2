{{- /* Scraping and rules for the Prometheus Operator, and dashboards for Grafana's sidecar. */}}
{{- $name := include "synod.name" . }}
{{- $prometheus := .Values.prometheus }}
{{- if $prometheus.podMonitor }}
{{- $jobs := dict "node" "synod" "monitor" "synod-monitor" }}
{{- if gt (.Values.gateway | default dict | dig "replicas" 0 | int) 0 }}
{{- $jobs = set $jobs "gateway" "synod-gateway" }}
{{- end }}
{{- range $component, $job := $jobs }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: { name: {{ $name }}-{{ $component }}, labels: {{ toJson $prometheus.labels }} }
spec:
  selector: { matchLabels: { {{ include "synod.labels" $ }}, app.kubernetes.io/component: {{ $component }} } }
  podMetricsEndpoints:
    - port: http
      {{- eq $component "node" | ternary $prometheus.endpoint (pick $prometheus.endpoint "interval") | toYaml | nindent 6 }}
      relabelings:
        - { targetLabel: job, replacement: {{ $job }} }
        - { targetLabel: cluster, replacement: {{ $.Values.config.cluster_name | default $.Release.Name | quote }} }
        {{- if eq $component "node" }}
        {{- $index := "sourceLabels: [__meta_kubernetes_pod_label_apps_kubernetes_io_pod_index]" }}
        - { targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
        - { targetLabel: node, {{ $index }} }
        {{- range $pod, $id := $.Values.ids }}
        - { targetLabel: node, {{ $index }}, regex: {{ quote $pod }}, replacement: {{ int $id | quote }} }
        {{- end }}
        - { targetLabel: zone, replacement: default }
        {{- range $pod, $zone := $.Values.zones }}
        - { targetLabel: zone, {{ $index }}, regex: {{ quote $pod }}, replacement: {{ quote $zone }} }
        {{- end }}
        {{- else if eq $component "monitor" }}
        - { targetLabel: zone, sourceLabels: [__meta_kubernetes_pod_annotation_zone] }
        {{- end }}
{{- end }}
{{- end }}
{{- if $prometheus.rules }}
{{- range $path, $_ := .Files.Glob "rules/*.yml" }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: { name: {{ $name }}-{{ base $path | trimSuffix ".yml" }}, labels: {{ toJson $prometheus.labels }} }
spec: {{- $.Files.Get $path | nindent 2 }}
{{- end }}
{{- end }}
{{- if $prometheus.dashboards }}
---
apiVersion: v1
kind: ConfigMap
metadata: { name: {{ $name }}-dashboards, labels: { grafana_dashboard: "1" } }
data:
  {{- range $path, $_ := .Files.Glob "dashboards/*.json" }}
  synod-{{ base $path }}: {{ $.Files.Get $path | toJson }}
  {{- end }}
{{- end }}
