{{- $gateways := dict }}
{{- if .Values.gateway.enabled }}
{{- $_ := set $gateways "meshd-gateway" .Values.gateway }}
{{- end }}
{{- if .Values.ingressNginxInternalClass }}
{{- $defaults := dict "replicas" 2 "serviceType" "ClusterIP" "podLabels" (dict "istio" "ingressgateway-internal") }}
{{- $_ := set $gateways "meshd-internal-gateway" (mergeOverwrite $defaults (.Values.internalGateway | default dict)) }}
{{- end }}
{{- range $name, $values := $gateways }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace }}
  {{- include "meshd.metadata" (list $ .serviceLabels .serviceAnnotations) }}
spec:
  type: {{ .serviceType }}
  {{- with .externalTrafficPolicy }}
  externalTrafficPolicy: {{ . }}
  {{- end }}
  {{- with .ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
  {{- end }}
  # external-dns finds the address of a Gateway at the Service whose selector contains that of the Gateway.
  selector:
    {{- include "meshd.strings" (list .podLabels (dict "app" $name)) | nindent 4 }}
  ports:
  - name: http
    port: 80
  - name: https
    port: 443
  {{- range .extraPorts }}
  - {{ merge (deepCopy .) (dict "name" (printf "tcp-%d" (int .port))) | toJson }}
  {{- end }}
{{- include "meshd.gateway" (list $ $name $values .podLabels) }}
{{- end }}
