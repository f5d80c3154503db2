# The nodes, their services and their disruption budget. No hook changes the cluster's members.
{{- $name := include "synod.name" . }}
{{- $labels := printf "{ %s, app.kubernetes.io/component: node }" (include "synod.labels" .) }}
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: {{ $name }}, labels: {{ $labels }} }
spec:
  serviceName: {{ $name }}-pods
  replicas: {{ int .Values.replicas }}
  ordinals: { start: 1 }
  # With OrderedReady, Kubernetes would wait for the first pod, which waits for a majority.
  podManagementPolicy: Parallel
  minReadySeconds: {{ int .Values.minReadySeconds }}
  selector: { matchLabels: {{ $labels }} }
  template:
    metadata:
      labels: {{ $labels }}
      # Leaves out replicas and ids, so that adding or replacing a node restarts no other.
      annotations: { checksum/config: {{ pick .Values "config" "zones" "clusterDomain" | toJson | sha256sum | quote }} }
    spec:
      {{- include "synod.pod" . | nindent 6 }}
      securityContext: {{ toJson .Values.podSecurityContext }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      {{- with .Values.antiAffinityKey }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - { topologyKey: {{ quote . }}, labelSelector: { matchLabels: {{ $labels }} } }
      {{- end }}
      containers:
        - name: kvserver
          {{- include "synod.container" . | nindent 10 }}
          command: [kvserver, --config, /etc/synod/pod-$(POD_INDEX).toml]
          env:
            - name: POD_INDEX
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } }
          ports:
            - { name: client, containerPort: 7101 }
            - { name: peer, containerPort: 7201 }
            - { name: http, containerPort: 7301 }
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/synod }
            - { name: config, mountPath: /etc/synod }
            {{- if .Values.secret }}
            - { name: secret, mountPath: /etc/secret }
            {{- end }}
      volumes:
        - { name: config, configMap: { name: {{ $name }} } }
        {{- with .Values.secret }}
        - { name: secret, secret: { secretName: {{ quote . }}, defaultMode: 0440 } }
        {{- end }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: {{ quote .Values.storage.size }} } }
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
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
  selector: { matchLabels: {{ $labels }} }
