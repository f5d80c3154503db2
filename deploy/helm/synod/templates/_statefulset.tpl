{{/* The nodes. The argument has Values, Release and Chart. */}}
{{- define "synod.statefulSet" -}}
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
  # A rolling update would stop a pod while another is down. The updater replaces the pods instead.
  updateStrategy: { type: OnDelete }
  minReadySeconds: {{ int .Values.minReadySeconds }}
  selector: { matchLabels: {{ $labels }} }
  template:
    metadata:
      labels: {{ $labels }}
      # Leaves out replicas and ids, so that adding or replacing a node restarts no other.
      annotations: { checksum/config: {{ pick .Values "config" "zones" "clusterDomain" | toJson | sha256sum | quote }} }
    spec:
      {{- include "synod.pod" . | nindent 6 }}
      automountServiceAccountToken: false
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
          image: {{ include "synod.image" . | quote }}
          {{- include "synod.container" . | nindent 10 }}
          command: [kvserver, --config, /etc/synod/pod-$(POD_INDEX).toml]
          env:
            - name: POD_INDEX
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } }
            {{- if eq (toString .Values.holdUpgrade) "true" }}
            - { name: KVSERVER_HOLD_UPGRADE, value: "true" }
            {{- end }}
          ports:
            - { name: client, containerPort: 7101 }
            - { name: peer, containerPort: 7201 }
            - { name: http, containerPort: 7301 }
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/synod }
            - { name: config, mountPath: /etc/synod }
            - { name: tmp, mountPath: /tmp }
            {{- include "synod.secretMounts" .Values | nindent 12 }}
      volumes:
        - { name: config, configMap: { name: {{ $name }} } }
        - { name: tmp, emptyDir: {} }
        {{- include "synod.secretVolumes" .Values | nindent 8 }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: {{ quote .Values.storage.size }} } }
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
{{- end }}
