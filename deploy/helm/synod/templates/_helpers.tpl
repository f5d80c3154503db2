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
automountServiceAccountToken: false
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
tolerations: {{ toJson .Values.tolerations }}
{{- end }}

{{/* toJson keeps a numeric tag out of scientific notation. */}}
{{- define "synod.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion | toJson | trimAll "\"") | quote }}
securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
livenessProbe: { httpGet: { path: /livez, port: http }, timeoutSeconds: 5, failureThreshold: 6 }
readinessProbe: { httpGet: { path: /readyz, port: http }, timeoutSeconds: 2, periodSeconds: 2 }
{{- end }}
