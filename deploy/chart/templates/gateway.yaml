{{- range $name, $values := include "meshd.gateways" . | fromJson }}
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
  {{- with .serviceSpec }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
  # external-dns finds the address of a Gateway at the Service whose selector contains that of the Gateway.
  selector:
    {{- include "meshd.strings" (list .podLabels (dict "app" $name)) | nindent 4 }}
  ports:
  {{- range .ports }}
  - {{ merge (deepCopy .) (dict "name" (printf "tcp-%d" (int .port))) | toJson }}
  {{- else }}
  - name: http
    port: 80
  - name: https
    port: 443
  {{- end }}
  {{- range .extraPorts }}
  - {{ merge (deepCopy .) (dict "name" (printf "tcp-%d" (int .port))) | toJson }}
  {{- end }}
  {{- if .tunnels }}
  {{- $port := .tunnels | splitList ":" | last }}
  - name: tcp-tunnels
    port: {{ $port }}
    {{- if eq .serviceType "NodePort" }}
    nodePort: {{ $port }}
    {{- end }}
  {{- end }}
{{- include "meshd.gateway" (list $ $name $values .podLabels) }}
{{- end }}
