{{- /* Replaces outdated pods one at a time. After --reuse-values from an older chart, its values may be missing. */}}
{{- $updater := .Values.updater | default dict }}
{{- if dig "enabled" true $updater }}
{{- $nodes := include "synod.name" . }}
{{- $name := print $nodes "-updater" }}
{{- $labels := printf "{ %s, app.kubernetes.io/component: updater }" (include "synod.labels" .) }}
{{- $pods := list }}
{{- range until (int .Values.replicas) }}
{{- $pods = printf "%s-%d" $nodes (add1 .) | append $pods }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata: { name: {{ $name }}, labels: {{ $labels }} }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: {{ $name }}, labels: {{ $labels }} }
rules:
  - { apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ $nodes }}], verbs: [get] }
  - { apiGroups: [""], resources: [pods], resourceNames: {{ toJson $pods }}, verbs: [get] }
  - { apiGroups: [""], resources: [pods/eviction], resourceNames: {{ toJson $pods }}, verbs: [create] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: {{ $name }}, labels: {{ $labels }} }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }} }
subjects: [{ kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }} }]
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: {{ $name }}, labels: {{ $labels }} }
spec:
  # An update takes as long as its pods need.
  progressDeadlineSeconds: 86400
  selector: { matchLabels: {{ $labels }} }
  template:
    metadata:
      labels: {{ $labels }}
      # Each change of the nodes starts a new updater, which is ready when they are done. `helm --wait` waits for that.
      annotations: { checksum/nodes: {{ include "synod.statefulSet" (pick . "Values" "Release" "Chart") | sha256sum | quote }} }
    spec:
      {{- include "synod.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}
      securityContext: {{ toJson .Values.podSecurityContext }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      containers:
        - name: kvmon
          image: {{ $updater.image | default (include "synod.image" .) | quote }}
          {{- include "synod.container" . | nindent 10 }}
          command: [kvmon, update-pods, {{ $nodes }}]
          ports: [{ name: http, containerPort: 7401 }]
          resources: {{ toJson .Values.monitor.resources }}
{{- end }}
