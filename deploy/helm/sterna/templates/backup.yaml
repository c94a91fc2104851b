{{/* The end of a container that makes backups, and the volumes of its pod. */}}
{{- define "sterna.backupAccess" }}
    env:
      - {name: STERNA_ENDPOINT, value: "https://{{ .Release.Name }}-http.{{ .Release.Namespace }}.svc:7101"}
      - {name: STERNA_CA, value: /etc/sterna/certs/ca.pem}
      - {name: STERNA_TOKEN, value: "@/etc/sterna/token/token"}
      {{- range .Values.extraEnv }}
      - {{ toJson . }}
      {{- end }}
    {{- with .Values.backup.envSecret }}
    envFrom: [{secretRef: {name: {{ quote . }}}}]
    {{- end }}
    resources: {{ toJson .Values.backup.resources }}
    volumeMounts:
      {{- if not .Values.backup.url }}
      - {name: backups, mountPath: /backups}
      {{- end }}
      - {name: ca, mountPath: /etc/sterna/certs, readOnly: true}
      - {name: token, mountPath: /etc/sterna/token, readOnly: true}
volumes:
  {{- if not .Values.backup.url }}
  - name: backups
    persistentVolumeClaim: {claimName: {{ quote .Values.backup.claim }}}
  {{- end }}
  - name: ca
    secret:
      secretName: {{ quote .Values.certsSecret }}
      items: [{key: ca.pem, path: ca.pem}]
  - name: token
    secret: {secretName: {{ quote .Values.backup.tokenSecret }}}
{{- end }}

{{- $place := .Values.backup.url | default "/backups" }}
{{- if or .Values.backup.claim .Values.backup.url }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .Release.Name }}-backup
  labels: {{- include "sterna.labels" . | nindent 4 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      template:
        metadata:
          labels:
            {{- include "sterna.podLabels" . | nindent 12 }}
            app.kubernetes.io/component: backup
        spec:
          {{- include "sterna.pod" . | nindent 10 }}
          nodeSelector: {{ toJson .Values.nodeSelector }}
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "sterna.container" . | nindent 14 }}
              command:
                - sh
                - -c
                - |
                  failed=0
                  {{- if not .Values.backup.follow }}
                  sterna backup {{ squote $place }} "$@" || failed=1
                  {{- end }}
                  sterna backup prune {{ squote $place }} --keep {{ .Values.backup.keep }} || failed=1
                  sterna backup verify {{ squote $place }} --skip-archived || failed=1
                  exit $failed
                - sh
              args: {{ toJson .Values.backup.extraArgs }}
          {{- include "sterna.backupAccess" . | nindent 10 }}
{{- end }}
{{- if .Values.backup.follow }}
{{- if not .Values.backup.url }}{{ fail "backup.follow needs backup.url, such as s3://bucket/shop" }}{{ end }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-follow
  labels: {{- include "sterna.labels" . | nindent 4 }}
spec:
  # The old pod goes on while the new one begins, so that an upgrade leaves no gap.
  minReadySeconds: 60
  selector:
    matchLabels:
      {{- include "sterna.releaseLabels" . | nindent 6 }}
      app.kubernetes.io/component: follow
  template:
    metadata:
      labels:
        {{- include "sterna.podLabels" . | nindent 8 }}
        app.kubernetes.io/component: follow
    spec:
      {{- include "sterna.pod" . | nindent 6 }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      containers:
        - name: follow
          {{- include "sterna.container" . | nindent 10 }}
          command: [sterna, backup, {{ quote $place }}, --follow, --metrics, "0.0.0.0:7191"]
          args: {{ toJson .Values.backup.extraArgs }}
          ports: [{name: metrics, containerPort: 7191}]
      {{- include "sterna.backupAccess" . | nindent 6 }}
{{- end }}
