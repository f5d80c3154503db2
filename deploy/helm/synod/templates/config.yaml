# One configuration file for each pod. Founders list the original founders, and all other pods list every pod.
{{- $founders := int .Values.founders }}
{{- $replicas := int .Values.replicas }}
{{- if or (lt $founders 1) (lt $replicas $founders) }}
{{- fail "founders must be between 1 and replicas; for a single node, set both to 1" }}
{{- end }}
{{- include "synod.checkChoices" . }}
{{- include "synod.checkFirstModes" . }}
{{- $ids := list }}
{{- range $pod := untilStep 1 (int (add1 $replicas)) 1 }}
{{- $id := get $.Values.ids (toString $pod) | default $pod | int }}
{{- if or (has $id $ids) (and (ne $id $pod) (le $id $founders)) }}
{{- fail (printf "pod %d can't have the id %d; set ids.%d to a number that was never used" $pod $id $pod) }}
{{- end }}
{{- $ids = append $ids $id }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "synod.name" . }}
  labels: { {{ include "synod.labels" . }} }
data:
  {{- range $index, $id := $ids }}
  {{- $joins := gt $id $founders }}
  pod-{{ add1 $index }}.toml: |
    node = {{ $id }}
    data_dir = "/var/lib/synod/n{{ $id }}"
    joins = {{ $joins }}
    {{- with get $.Values.zones (toString (add1 $index)) }}
    zone = {{ toString . | toJson }}
    {{- end }}
    {{- range $key, $value := $.Values.config }}
    {{- range $name, $item := ternary $value (dict "" $value) (kindIs "map" $value) }}
    {{- if and (eq $key "tls") (kindIs "bool" $item) }}
    {{- $item = include "synod.mode" $item }}
    {{- end }}
    {{ toJson $key }}{{ with $name }}.{{ toJson . }}{{ end }} = {{ toJson $item | replace "{id}" (toString $id) }}
    {{- end }}
    {{- end }}
    {{- range $other, $otherId := ternary $ids (untilStep 1 (int (add1 $founders)) 1) $joins }}
    {{- $host := printf "%s-%d.%s" (include "synod.name" $) (add1 $other) (include "synod.domain" $) }}

    [[nodes]]
    id = {{ $otherId }}
    client = {{ print $host ":7101" | toJson }}
    peer = {{ print $host ":7201" | toJson }}
    http = {{ print $host ":7301" | toJson }}
    {{- end }}
  {{- end }}
