apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ quote .Release.Name }}
  labels: {{- include "sterna.labels" . | nindent 4 }}
spec:
  # Any two nodes may be the majority of some partition.
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "sterna.nodeLabels" . | nindent 6 }}
