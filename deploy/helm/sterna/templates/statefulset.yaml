{{- $stopWait := .Values.stopWaitSeconds | default 0 | int -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  # So each pod has the name of its node.
  name: {{ quote .Values.region }}
  labels: {{- include "sterna.labels" . | nindent 4 }}
spec:
  replicas: {{ include "sterna.nodes" . | splitList " " | len }}
  ordinals: {start: 1}
  serviceName: {{ quote .Release.Name }}
  # No node becomes ready alone, so none may wait for another to start. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  {{- with .Values.minReadySeconds }}
  minReadySeconds: {{ int . }}
  {{- end }}
  {{- with .Values.updateStrategy }}
  updateStrategy: {{ toJson . }}
  {{- end }}
  selector:
    matchLabels: {{- include "sterna.nodeLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "sterna.podLabels" . | nindent 8 }}
        app.kubernetes.io/component: node
        region: {{ quote .Values.region }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "sterna.pod" . | nindent 6 }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      terminationGracePeriodSeconds: {{ add 60 $stopWait }}
      {{- with .Values.spreadOver }}
      {{- if not $.Values.zones }}
      topologySpreadConstraints:
        - topologyKey: {{ quote . }}
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {{- include "sterna.nodeLabels" $ | nindent 14 }}
      {{- end }}
      affinity:
        {{- if $.Values.zones }}
        # Each pod runs in the zone of the anchor with its number: see zone-anchors.yaml.
        podAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: {{ quote . }}
              labelSelector:
                matchLabels:
                  {{- include "sterna.releaseLabels" $ | nindent 18 }}
                  app.kubernetes.io/component: zone-anchor
              matchLabelKeys: [apps.kubernetes.io/pod-index]
        {{- end }}
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "sterna.nodeLabels" $ | nindent 18 }}
      {{- end }}
      containers:
        - name: sterna
          {{- include "sterna.container" . | nindent 10 }}
          command: [sterna, serve]
          args:
            - --topology=/etc/sterna/topology/topology.toml
            - --node=$(STERNA_NODE)
            - --data=/var/lib/sterna
            - --certs=/etc/sterna/certs
            - --secure
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: STERNA_NODE
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # For commands in `kubectl exec`.
            - {name: STERNA_ENDPOINT, value: "https://{{ .Release.Name }}-http.{{ .Release.Namespace }}.svc:7101"}
            - {name: STERNA_CA, value: /etc/sterna/certs/ca.pem}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: http, containerPort: 7101}
            - {name: redis, containerPort: 7111}
            - {name: redis-cluster, containerPort: 7161}
            - {name: peer, containerPort: 7151, protocol: UDP}
            - {name: peer-tcp, containerPort: 7151}
          # Only readiness depends on other nodes. The first start of a new release may read the whole store: it has an hour.
          startupProbe:
            httpGet: {path: /healthz, port: http, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 1800
          livenessProbe:
            httpGet: {path: /healthz, port: http, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 12
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: HTTPS}
            periodSeconds: 3
            timeoutSeconds: 3
            failureThreshold: 4
          lifecycle:
            # Services need some time to stop sending new connections.
            {{- if $stopWait }}
            # Then the node waits until the others can do without it. Whatever it answers, Kubernetes stops it afterwards.
            preStop:
              httpGet: {path: "/stopz?delay=5s&wait={{ $stopWait }}s", port: http, scheme: HTTPS}
            {{- else }}
            preStop: {exec: {command: [sleep, "5"]}}
            {{- end }}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/sterna}
            - {name: topology, mountPath: /etc/sterna/topology, readOnly: true}
            - {name: certs, mountPath: /etc/sterna/certs, readOnly: true}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        # A new topology restarts no pod: `sterna topology apply` changes a running cluster.
        - name: topology
          configMap: {name: {{ quote .Release.Name }}}
        - name: certs
          secret: {secretName: {{ quote .Values.certsSecret }}, defaultMode: 288} # 0440
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources: {requests: {storage: {{ quote .Values.storage.size }}}}
