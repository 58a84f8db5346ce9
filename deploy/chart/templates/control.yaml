{{- if not .Values.remote }}
apiVersion: v1
kind: Service
metadata:
  name: meshd-control
  namespace: {{ .Release.Namespace }}
  {{- include "meshd.metadata" (list .) }}
spec:
  selector:
    app: meshd-control
  # A proxy stays with one control plane, which knows its state.
  sessionAffinity: ClientIP
  ports:
  - name: https-api
    port: 15012
  - name: https-webhooks
    port: 443
    targetPort: 15017
  - name: http-console
    port: 15014
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: meshd-control
  namespace: {{ .Release.Namespace }}
  {{- include "meshd.metadata" (list . dict (dict "meshd.dev/replicas" .Values.control.replicas "argocd.argoproj.io/sync-wave" "-1")) }}
spec:
  {{- include "meshd.replicas" (list . "meshd-control" .Values.control) }}
  # An old pod ends only when a new one is ready. Without both numbers, a rollback to the type Recreate fails.
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  selector:
    matchLabels:
      app: meshd-control
  template:
    metadata:
      labels:
        {{- $labels := dict "app" "meshd-control" "sidecar.istio.io/inject" "false" }}
        {{- include "meshd.strings" (list .Values.commonLabels .Values.control.podLabels $labels) | nindent 8 }}
      annotations:
        {{- $annotations := dict "prometheus.io/scrape" "true" "prometheus.io/port" "15014" }}
        {{- $_ := set $annotations "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes" "state,tmp" }}
        {{- include "meshd.strings" (list $annotations .Values.commonAnnotations .Values.control.podAnnotations) | nindent 8 }}
    spec:
      serviceAccountName: meshd-control
      {{- if .Values.imagePullSecrets }}
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      {{- end }}
      {{- include "meshd.scheduling" (list . "meshd-control" .Values.control) }}
      securityContext:
        {{- if and .Values.control.volumes (not (.Capabilities.APIVersions.Has "security.openshift.io/v1")) }}
        # The files of these volumes may be readable only for their group.
        fsGroup: 1337
        fsGroupChangePolicy: OnRootMismatch
        {{- end }}
        seccompProfile:
          type: RuntimeDefault
      containers:
      - name: control
        image: {{ .Values.image }}
        args:
        - control
        - --store=kubernetes://
        - --state=/var/lib/meshd/control
        - --state-secret={{ .Release.Namespace }}/meshd-state
        {{- with .Values.control.abandonRoot }}
        - {{ printf "--abandon-root=%v" . | quote }}
        {{- end }}
        - --listen=:15012
        - --console=:15014
        - --private-console
        - --webhooks=:15017
        - --webhook-service={{ .Release.Namespace }}/meshd-control
        - --proxy-image={{ .Values.image }}
        {{- with .Values.envoyImage }}
        - --envoy-image={{ . }}
        {{- end }}
        - --capture={{ include "meshd.capture" . }}
        {{- with (.Values.sidecar).resources }}
        - {{ printf "--proxy-resources=%s" (include "meshd.resources" (list . "100m" "96Mi")) | quote }}
        {{- end }}
        {{- range .Values.imagePullSecrets }}
        - --proxy-pull-secret={{ .name }}
        {{- end }}
        {{- if not .Values.control.deployGateways }}
        - --no-deploy-gateways
        {{- end }}
        {{- with .Values.ingressNginxClass }}
        - {{ printf "--ingress-nginx-class=%s" . | quote }}
        {{- end }}
        {{- with .Values.ingressNginxInternalClass }}
        - {{ printf "--ingress-nginx-internal-class=%s" . | quote }}
        {{- end }}
        {{- if .Values.control.secretRbac }}
        - --secret-rbac
        {{- range include "meshd.secretReaders" . | fromJsonArray }}
        - --secret-reader={{ . }}
        {{- end }}
        {{- end }}
        {{- if .Values.ambientOnSidecars }}
        - --ambient-on-sidecars
        {{- end }}
        - --revision={{ .Values.revision | default "default" }}
        - --trust-domain={{ include "meshd.trustDomain" . }}
        {{- if .Values.cluster }}
        - --cluster={{ .Values.cluster }}
        {{- end }}
        {{- if .Values.control.caSecret }}
        - --ca-dir=/etc/cacerts
        {{- if .Values.control.caSecretOptional }}
        - --ca-dir-optional
        {{- end }}
        {{- end }}
        {{- if .Values.control.notifySecret }}
        - --notify-file=/etc/meshd-notify/url
        {{- end }}
        env:
        {{- $paths := dict "HOME" "/var/lib/meshd" "MESHD_RUNTIME_DIR" "/tmp/meshd" }}
        {{- $fields := dict "POD_NAME" "metadata.name" "POD_IP" "status.podIP" }}
        {{- include "meshd.env" (list $paths $fields .Values.control.env) }}
        ports:
        - containerPort: 15012
        - containerPort: 15014
          name: http-console
        - containerPort: 15017
        readinessProbe:
          httpGet:
            path: /ready
            port: 15014
          # No pod with a sidecar starts before.
          periodSeconds: 1
          timeoutSeconds: 5
        # It serves until all nodes know that it stops.
        lifecycle:
          preStop:
            exec:
              command: [sleep, "5"]
        terminationMessagePolicy: FallbackToLogsOnError
        resources: {{ include "meshd.resources" (list .Values.control.resources "100m" "256Mi") }}
        securityContext:
          {{- include "meshd.restricted" . | nindent 10 }}
        volumeMounts:
        - name: state
          mountPath: /var/lib/meshd
        - name: tmp
          mountPath: /tmp
        {{- if .Values.control.caSecret }}
        - name: cacerts
          mountPath: /etc/cacerts
          readOnly: true
        {{- end }}
        {{- if .Values.control.notifySecret }}
        - name: notify-url
          mountPath: /etc/meshd-notify
          readOnly: true
        {{- end }}
        {{- range $name, $value := .Values.control.volumeMounts }}
        - {{ toJson $value }}
        {{- end }}
      volumes:
      - name: tmp
        emptyDir: {}
      - name: state
        emptyDir: {}
      {{- if .Values.control.caSecret }}
      - name: cacerts
        secret:
          secretName: {{ .Values.control.caSecret }}
          {{- if .Values.control.caSecretOptional }}
          optional: true
          {{- end }}
      {{- end }}
      {{- with .Values.control.notifySecret }}
      # The control plane must start without this Secret. `meshd check` then warns.
      - name: notify-url
        secret:
          secretName: {{ . | quote }}
          optional: true
      {{- end }}
      {{- range $name, $value := .Values.control.volumes }}
      - {{ toJson $value }}
      {{- end }}
{{- include "meshd.availability" (list . "meshd-control" .Values.control) }}
{{- if .Values.control.exposed }}
---
# For machines outside the cluster, and for clusters that have no control plane of their own
apiVersion: v1
kind: Service
metadata:
  name: meshd-control-outside
  namespace: {{ .Release.Namespace }}
  {{- include "meshd.metadata" (list .) }}
spec:
  type: {{ .Values.gateway.serviceType }}
  selector:
    app: meshd-control
  ports:
  - name: https-api
    port: 15012
  - name: https-webhooks
    port: 443
    targetPort: 15017
{{- end }}
{{- end }}
