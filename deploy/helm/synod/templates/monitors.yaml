{{- /* One kvmon for each zone. Their names are numbered, because a zone needn't be a valid host name. */}}
{{- $name := include "synod.name" . }}
{{- $monitor := .Values.monitor }}
{{- range $index, $zone := toStrings $monitor.zones }}
{{- $labels := printf "{ %s, app.kubernetes.io/component: monitor, monitor: '%d' }" (include "synod.labels" $) $index }}
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: {{ $name }}-monitor-{{ $index }}, labels: {{ $labels }} }
spec:
  # Two monitors with the same name would write the same canary keys.
  strategy: { type: Recreate }
  selector: { matchLabels: {{ $labels }} }
  template:
    metadata: { labels: {{ $labels }}, annotations: { zone: {{ quote $zone }} } }
    spec:
      {{- include "synod.pod" $ | nindent 6 }}
      automountServiceAccountToken: false
      hostname: monitor-{{ $index }}
      subdomain: {{ $name }}-pods
      {{- $allowPing := dict "name" "net.ipv4.ping_group_range" "value" "0 2147483647" }}
      securityContext: {{ merge (dict) $.Values.podSecurityContext (dict "sysctls" (list $allowPing)) | toJson }}
      {{- with $monitor.zoneKey }}
      nodeSelector: {{ dict . $zone | toJson }}
      {{- end }}
      containers:
        - name: kvmon
          image: {{ include "synod.image" $ | quote }}
          {{- include "synod.container" $ | nindent 10 }}
          command:
            - kvmon
            - run
            - {{ print "--zone=" $zone | quote }}
            {{- range $other, $otherZone := $monitor.zones }}
            {{- if ne $other $index }}
            - {{ printf "--monitor=%v=monitor-%d.%s:7401" $otherZone $other (include "synod.domain" $) | quote }}
            {{- end }}
            {{- end }}
          {{- $endpoints := list }}
          {{- range until (int $.Values.founders) }}
          {{- $endpoints = printf "%s-%d.%s:7101" $name (add1 .) (include "synod.domain" $) | append $endpoints }}
          {{- end }}
          {{- $defaults := dict "KVCTL_ENDPOINTS" (join "," $endpoints) "SYNOD_MONITOR_LISTEN" "0.0.0.0:7401" }}
          env:
            {{- range $key, $value := merge (dict) $monitor.env $defaults }}
            - { name: {{ quote $key }}, value: {{ quote $value }} }
            {{- end }}
          ports: [{ name: http, containerPort: 7401 }]
          resources: {{ toJson $monitor.resources }}
      {{- if or $monitor.secret $monitor.secrets }}
          volumeMounts: {{- include "synod.secretMounts" $monitor | nindent 12 }}
      volumes: {{- include "synod.secretVolumes" $monitor | nindent 8 }}
      {{- end }}
{{- end }}
