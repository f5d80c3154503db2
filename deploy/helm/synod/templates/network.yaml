{{- /* Who may connect to the pods. After --reuse-values from an older chart, these values are missing. */}}
{{- $policy := .Values.networkPolicy | default dict }}
{{- if dig "enabled" true $policy }}
{{- $labels := printf "{ %s }" (include "synod.labels" .) }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: {{ include "synod.name" . }}, labels: {{ $labels }} }
spec:
  podSelector: { matchLabels: {{ $labels }} }
  policyTypes: [Ingress]
  ingress:
    # Only this rule opens the peer port. Kubernetes always lets the probes of a pod's own machine in.
    - from: [{ podSelector: { matchLabels: {{ $labels }} } }]
    # An empty list would admit everybody, but synod.checkChoices refuses it.
    - from: {{ toJson $policy.from }}
      ports: [{ port: 7101 }, { port: 7301 }, { port: 7401 }, { port: 6379 }, { port: 7601 }]
{{- end }}
