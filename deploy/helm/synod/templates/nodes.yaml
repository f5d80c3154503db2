# The nodes, their services and their disruption budget. No hook changes the cluster's members.
{{- $name := include "synod.name" . }}
{{- $labels := printf "{ %s, app.kubernetes.io/component: node }" (include "synod.labels" .) }}
{{- $context := pick . "Values" "Release" "Chart" }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- include "synod.checkShrinking" (merge (dict "live" $live) $context) }}

{{- include "synod.statefulSet" $context }}
---
apiVersion: v1
kind: Service
metadata: { name: {{ $name }}, labels: {{ $labels }} }
spec:
  selector: {{ $labels }}
  ports: [{ name: client, port: 7101 }]
---
# Gives each node and monitor a host name. Nodes must find each other before they are ready.
apiVersion: v1
kind: Service
metadata: { name: {{ $name }}-pods, labels: {{ $labels }} }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { {{ include "synod.labels" . }} }
  ports: [{ name: client, port: 7101 }, { name: peer, port: 7201 }]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: {{ $name }}, labels: {{ $labels }} }
spec:
  maxUnavailable: 1
  {{- if lt (int .Values.replicas) 3 }}
  # One broken pod stops so small a cluster. By default, the budget would then forbid replacing that pod.
  unhealthyPodEvictionPolicy: AlwaysAllow
  {{- end }}
  selector: { matchLabels: {{ $labels }} }
