{{/* Names and fragments that several templates share. */}}

{{/* Kubernetes accepts a longer name for a StatefulSet, but then can't create its pods. */}}
{{- define "synod.name" -}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,39}$" .Release.Name) }}
{{- fail "the release name must begin with a letter, and have at most 40 letters, digits and dashes" }}
{{- end }}
{{- .Release.Name }}-synod
{{- end }}

{{- define "synod.domain" -}}
{{ include "synod.name" . }}-pods.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The entries of a one-line map. */}}
{{- define "synod.labels" -}}
app.kubernetes.io/name: synod, app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end }}

{{- define "synod.pod" -}}
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
tolerations: {{ toJson .Values.tolerations }}
{{- end }}

{{/* toJson keeps a numeric tag out of scientific notation. */}}
{{- define "synod.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion | toJson | trimAll "\"" }}
{{- end }}

{{- define "synod.container" -}}
securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
livenessProbe: { httpGet: { path: /livez, port: http }, timeoutSeconds: 5, failureThreshold: 6 }
readinessProbe: { httpGet: { path: /readyz, port: http }, timeoutSeconds: 2, periodSeconds: 2 }
{{- end }}

{{/* The entries of volumeMounts and volumes for the values `secret` and `secrets` of the argument. */}}
{{- define "synod.secretMounts" -}}
{{- if .secret }}
- { name: secret, mountPath: /etc/secret }
{{- end }}
{{- range $index, $secret := .secrets }}
- { name: secret-{{ $index }}, mountPath: {{ print "/etc/secrets/" $secret | quote }} }
{{- end }}
{{- end }}

{{- define "synod.secretVolumes" -}}
{{- with .secret }}
- { name: secret, secret: { secretName: {{ quote . }}, defaultMode: 0440 } }
{{- end }}
{{- range $index, $secret := .secrets }}
- { name: secret-{{ $index }}, secret: { secretName: {{ quote $secret }}, defaultMode: 0440 } }
{{- end }}
{{- end }}

{{/* Kubernetes stops all surplus pods at once, whatever the disruption budget says. `live` is the running StatefulSet. */}}
{{- define "synod.checkShrinking" -}}
{{- $replicas := int .Values.replicas }}
{{- $running := dig "spec" "replicas" 0 .live | int }}
{{- if gt $running (add1 $replicas) }}
{{- fail (printf "replicas would fall from %d to %d, which may stop a majority; lower it by one at a time, or keep your values with --reset-then-reuse-values" $running $replicas) }}
{{- end }}
{{- if gt $running $replicas }}
{{- $ready := list }}
{{- $name := include "synod.name" . }}
{{- range $number := untilStep 1 (int (add1 $running)) 1 }}
{{- range lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name $number) | dig "status" "conditions" list }}
{{- if and (eq .type "Ready") (eq .status "True") }}
{{- $ready = append $ready $number }}
{{- end }}
{{- end }}
{{- end }}
{{- /* A removed node is never ready, so its pod can always go. */}}
{{- if and (has $running $ready) (lt (len $ready) $running) }}
{{- fail (printf "stopping pod %d may stop a majority, because another pod isn't ready; first run `kvctl node remove` for its node" $running) }}
{{- end }}
{{- end }}
{{- end }}
