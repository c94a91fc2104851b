{{- if (.Values.serviceMonitor).enabled }}
{{- $monitor := .Values.serviceMonitor }}
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-metrics
  labels:
    {{- include "sterna.labels" . | nindent 4 }}
    app.kubernetes.io/component: metrics
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "sterna.nodeLabels" . | nindent 4 }}
  ports:
    - {name: https, port: 7101}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ quote .Release.Name }}
  labels: {{ merge (dict) ($monitor.labels | default dict) (include "sterna.labels" . | fromYaml) | toJson }}
spec:
  selector:
    matchLabels:
      {{- include "sterna.releaseLabels" . | nindent 6 }}
      app.kubernetes.io/component: metrics
  podTargetLabels: [region]
  endpoints:
    - port: https
      scheme: https
      interval: {{ $monitor.interval | default "15s" }}
      tlsConfig:
        serverName: {{ .Release.Name }}-http.{{ .Release.Namespace }}.svc
        ca:
          secret: {name: {{ quote .Values.certsSecret }}, key: ca.pem}
      {{- if not (has "--open-metrics" .Values.extraArgs) }}
      authorization:
        credentials: {name: {{ $monitor.tokenSecret | default "sterna-metrics" | quote }}, key: token}
      {{- end }}
      # The labels that the alerts and the dashboard expect. Unlike its address, the name of a pod survives a restart.
      relabelings:
        - {targetLabel: job, replacement: sterna}
        - {targetLabel: sterna_cluster, replacement: {{ $monitor.cluster | default (fromToml .Values.topology).cluster | quote }}}
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- if .Values.backup.follow }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}-follow
  labels: {{ merge (dict) ($monitor.labels | default dict) (include "sterna.labels" . | fromYaml) | toJson }}
spec:
  selector:
    matchLabels:
      {{- include "sterna.releaseLabels" . | nindent 6 }}
      app.kubernetes.io/component: follow
  podMetricsEndpoints:
    - port: metrics
      relabelings:
        - {targetLabel: job, replacement: sterna-follow}
        - {targetLabel: sterna_cluster, replacement: {{ $monitor.cluster | default (fromToml .Values.topology).cluster | quote }}}
{{- end }}
{{- end }}
