{{/* Only the values of chart 0.2.0 are sure to exist: `helm upgrade --reuse-values` does not add the defaults of newer ones. */}}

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
        {{- include "sterna.checkPeerNames" (list $ $node) }}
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

{{/* Fails if a node has the DNS name of a pod, but not of its own. Other names are not the chart's to make. */}}
{{- define "sterna.checkPeerNames" -}}
{{- $root := first . }}
{{- $node := last . }}
{{- $own := printf "%s.%s.%s.svc" $node.id $root.Release.Name $root.Release.Namespace }}
{{- range $key, $address := pick $node "peer" "region_peer" }}
  {{- $isPod := regexMatch `^([^.]+\.){3}svc(\.cluster\.local\.?)?:` (lower $address) }}
  {{- if and $isPod (not (hasPrefix $own (lower $address))) }}
    {{- fail (printf "node %s has %s = %q, which does not resolve to its pod %s: change the topology, or the release's name and --namespace" $node.id $key $address $own) }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "sterna.releaseLabels" -}}
app.kubernetes.io/name: sterna
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The labels of all objects. */}}
{{- define "sterna.labels" -}}
{{ include "sterna.releaseLabels" . }}
{{- with .Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "sterna.podLabels" -}}
{{ include "sterna.releaseLabels" . }}
{{- with merge (dict) (.Values.podLabels | default dict) (.Values.commonLabels | default dict) }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* Selects the pods of nodes. An upgrade cannot change a selector, so it has no labels from the values. */}}
{{- define "sterna.nodeLabels" -}}
{{ include "sterna.releaseLabels" . }}
app.kubernetes.io/component: node
{{- end }}

{{- define "sterna.serviceAccount" -}}
{{- with .Values.serviceAccount }}{{ if .name }}{{ .name }}{{ else if .create }}{{ $.Release.Name }}{{ end }}{{ end }}
{{- end }}

{{/* The type of a service, from its values. */}}
{{- define "sterna.serviceType" -}}
type: {{ .type }}
loadBalancerSourceRanges: {{ toJson .sourceRanges }}
{{- if and .loadBalancerClass (eq .type "LoadBalancer") }}
loadBalancerClass: {{ quote .loadBalancerClass }}
{{- end }}
{{- end }}

{{/* What all pods share. */}}
{{- define "sterna.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  {{- range $field, $value := dict "runAsUser" .Values.userId "runAsGroup" .Values.groupId "fsGroup" .Values.groupId }}
  {{- if ne (toString $value) "auto" }}
  {{ $field }}: {{ $value | default 10001 | int64 }}
  {{- end }}
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with include "sterna.serviceAccount" . }}
serviceAccountName: {{ quote . }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
tolerations: {{ toJson .Values.tolerations }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "sterna.container" -}}
{{- if .Values.image.digest -}}
image: {{ printf "%s@%s" .Values.image.repository .Values.image.digest | quote }}
{{- else -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
{{- end }}
{{- with .Values.image.pullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* The text of the topology file. Its own `out_after_s` wins, because `sterna topology get` prints that line once it is applied. */}}
{{- define "sterna.topology" -}}
{{- if and .Values.outAfter (not (hasKey (fromToml .Values.topology) "out_after_s")) -}}
{{ printf "out_after_s = %q\n" .Values.outAfter }}
{{- end -}}
{{ .Values.topology }}
{{- end }}
