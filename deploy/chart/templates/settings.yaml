{{- with .Values.requiredNamespace }}
{{- if ne . $.Release.Namespace }}
{{- fail (printf "these values are for the namespace %s: install the chart with --namespace %s" . .) }}
{{- end }}
{{- end }}
{{- if or .Values.meshConfig .Values.meshNetworks }}
{{- $text := .Values.meshConfig | default dict | toYaml | printf "%s\n" }}
{{- $hash := sha256sum $text }}
{{- /* An upgrade keeps what an operator has edited, unless the value has changed. */}}
{{- $present := lookup "v1" "ConfigMap" "istio-system" "istio" }}
{{- if eq $hash (dig "metadata" "annotations" "meshd.dev/values-hash" "" $present) }}
{{- $text = dig "data" "mesh" $text $present }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: istio
  namespace: istio-system
  {{- include "meshd.metadata" (list $ dict (dict "meshd.dev/values-hash" $hash "argocd.argoproj.io/sync-wave" "-1")) }}
data:
  mesh: {{ toJson $text }}
  {{- with .Values.meshNetworks }}
  meshNetworks: {{ dict "networks" . | toYaml | toJson }}
  {{- end }}
{{- end }}
