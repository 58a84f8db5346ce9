{{- if .Values.gateway.enabled }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: meshd-gateway
  namespace: {{ .Release.Namespace }}
---
apiVersion: v1
kind: Service
metadata:
  name: meshd-gateway
  namespace: {{ .Release.Namespace }}
  {{- if .Values.gateway.serviceAnnotations }}
  annotations: {{ toJson .Values.gateway.serviceAnnotations }}
  {{- end }}
spec:
  type: {{ .Values.gateway.serviceType }}
  {{- if .Values.gateway.externalTrafficPolicy }}
  externalTrafficPolicy: {{ .Values.gateway.externalTrafficPolicy }}
  {{- end }}
  # external-dns finds the address of a Gateway at the Service whose selector contains that of the Gateway.
  selector:
    {{- range $name, $value := omit .Values.gateway.podLabels "app" }}
    {{ $name }}: {{ $value | quote }}
    {{- end }}
    app: meshd-gateway
  ports:
  - name: http
    port: 80
  - name: https
    port: 443
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: meshd-gateway
  namespace: {{ .Release.Namespace }}
  annotations:
    meshd.dev/replicas: {{ .Values.gateway.replicas | quote }}
spec:
  {{- include "meshd.replicas" (list . "meshd-gateway" .Values.gateway.replicas) }}
  selector:
    matchLabels:
      app: meshd-gateway
  template:
    metadata:
      labels:
        {{- range $name, $value := omit .Values.gateway.podLabels "app" }}
        {{ $name }}: {{ $value | quote }}
        {{- end }}
        app: meshd-gateway
        sidecar.istio.io/inject: "true"
        {{- if .Values.revision }}
        istio.io/rev: {{ .Values.revision }}
        {{- end }}
      annotations:
        inject.istio.io/templates: gateway
        {{- if .Values.gateway.envoy }}
        meshd.dev/envoy: "true"
        {{- end }}
    spec:
      serviceAccountName: meshd-gateway
      {{- if .Values.imagePullSecrets }}
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      {{- end }}
      securityContext:
        seccompProfile:
          type: RuntimeDefault
        # Ports 80 and 443 without being root
        sysctls:
        - name: net.ipv4.ip_unprivileged_port_start
          value: "0"
      containers:
      - name: istio-proxy
        # The webhook puts the proxy here.
        image: auto
        {{- if .Values.gateway.env }}
        env: {{ toJson .Values.gateway.env }}
        {{- end }}
        {{- if .Values.gateway.resources }}
        resources: {{ toJson .Values.gateway.resources }}
        {{- end }}
{{- end }}
