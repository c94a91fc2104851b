{{/* The names of the region's nodes, separated by spaces. Fails unless pods can run them. */}}
{{- define "sterna.nodes" -}}
{{- $names := list }}
{{- if required "add --set-file topology=sterna-cluster/topology.toml" .Values.topology }}
  {{- $topology := fromToml .Values.topology }}
  {{- with $topology.Error }}{{ fail (printf "`topology` must be the text of a topology file, given with --set-file: %s" .) }}{{ end }}
  {{- range $topology.region }}
    {{- if eq .name $.Values.region }}
      {{- range $node := .node }}
        {{- $names = append $names $node.id }}
        {{- $ports := dict "http_listen" 7101 "redis_listen" 7111 "peer_listen" 7151 }}
        {{- if $node.redis_cluster }}{{ $_ := set $ports "redis_cluster_listen" 7161 }}{{ end }}
        {{- range $key, $port := $ports }}
          {{- if not (has (get $node $key) (list (printf "0.0.0.0:%d" $port) (printf "[::]:%d" $port))) }}
            {{- fail (printf "node %s needs %s = \"0.0.0.0:%d\" in the topology, because the address of a pod changes" $node.id $key $port) }}
          {{- end }}
        {{- end }}
      {{- end }}
    {{- end }}
  {{- end }}
  {{- if not $names }}{{ fail (printf "the topology has no region %s: set `region`" .Values.region) }}{{ end }}
  {{- range $index, $_ := $names }}
    {{- $pod := printf "%s-%d" $.Values.region (add1 $index) }}
    {{- if not (has $pod $names) }}{{ fail (printf "the topology has no node %s: nodes must be numbered from 1 without gaps, as pods are" $pod) }}{{ end }}
  {{- end }}
{{- end }}
{{- join " " $names }}
{{- end }}

{{- define "sterna.labels" -}}
app.kubernetes.io/name: sterna
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Selects the pods of nodes, and not those of backups. */}}
{{- define "sterna.nodeLabels" -}}
{{ include "sterna.labels" . }}
app.kubernetes.io/component: node
{{- end }}

{{/* What the pods of nodes and backups share. */}}
{{- define "sterna.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "sterna.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}
