apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ quote .Release.Name }}
  labels: {{- include "sterna.labels" . | nindent 4 }}
data:
  topology.toml: {{ include "sterna.topology" . | toJson }}
