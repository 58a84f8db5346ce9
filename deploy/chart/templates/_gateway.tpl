{{- /* A quantity of Kubernetes as a number. */}}
{{- define "meshd.quantity" }}
{{- $text := toString . }}
{{- $unit := regexFind "[mkKMGT]i?$" $text }}
{{- $factors := dict "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- mulf (trimSuffix $unit $text) (get $factors $unit | default 1) }}
{{- end }}

{{- /* The resources of a container, as JSON. Arguments: its values, and the default requests for CPU and memory.
Kubernetes refuses a request above its limit, so a default request follows a lower limit. */}}
{{- define "meshd.resources" }}
{{- $resources := first . | default dict | deepCopy }}
{{- range $name, $default := dict "cpu" (index . 1) "memory" (index . 2) }}
{{- $limit := get ($resources.limits | default dict) $name }}
{{- if and $limit (eq (toString (get ($resources.requests | default dict) $name)) $default) }}
{{- if gt (include "meshd.quantity" $default | float64) (include "meshd.quantity" $limit | float64) }}
{{- $_ := set $resources.requests $name $limit }}
{{- end }}
{{- end }}
{{- end }}
{{- toJson $resources }}
{{- end }}

{{- /* The resources of a gateway, as JSON. Arguments: those of all proxies, and its own.
A request must not be above its limit, so an own value moves the other value of its pair, as the injection does. */}}
{{- define "meshd.gatewayResources" }}
{{- $all := first . | default (fromYaml "{requests: {cpu: 100m, memory: 96Mi}, limits: {cpu: '2', memory: 1Gi}}") | deepCopy }}
{{- if eq (toString ($all.requests).memory) "96Mi" }}
{{- $_ := set $all.requests "memory" "128Mi" }}
{{- end }}
{{- $all = include "meshd.resources" (list $all "100m" "128Mi") | fromJson }}
{{- $own := last . | default dict }}
{{- $requests := include "meshd.strings" (list $all.requests $own.requests) | fromYaml }}
{{- $limits := include "meshd.strings" (list $all.limits $own.limits) | fromYaml }}
{{- range $name, $limit := $limits }}
{{- $request := get $requests $name | default "0" }}
{{- if gt (include "meshd.quantity" $request | float64) (include "meshd.quantity" $limit | float64) }}
{{- if not (hasKey ($own.limits | default dict) $name) }}
{{- $_ := set $limits $name $request }}
{{- else if not (hasKey ($own.requests | default dict) $name) }}
{{- $_ := set $requests $name $limit }}
{{- end }}
{{- end }}
{{- end }}
{{- toJson (dict "requests" $requests "limits" $limits) }}
{{- end }}

{{- /* The values of each gateway by its name, as JSON, without the gateway into a network. */}}
{{- define "meshd.gateways" }}
{{- $wanted := dict }}
{{- if .Values.gateway.enabled }}
{{- $_ := set $wanted "meshd-gateway" .Values.gateway }}
{{- end }}
{{- if .Values.ingressNginxInternalClass }}
{{- $defaults := dict "replicas" 2 "serviceType" "ClusterIP" "podLabels" (dict "istio" "ingressgateway-internal") }}
{{- $_ := set $wanted "meshd-internal-gateway" (mergeOverwrite $defaults (.Values.internalGateway | default dict)) }}
{{- end }}
{{- if (.Values.egressGateway).enabled }}
{{- $defaults := dict "replicas" 2 "serviceType" "ClusterIP" "podLabels" (dict "istio" "egressgateway") }}
{{- $_ := set $wanted "meshd-egress-gateway" (mergeOverwrite $defaults .Values.egressGateway) }}
{{- end }}
{{- range $name, $values := .Values.extraGateways }}
{{- if and (kindIs "map" $values) (ne (toString ($values).enabled) "false") }}
{{- $defaults := dict "name" $name "replicas" 2 "serviceType" "LoadBalancer" "podLabels" (dict "istio" $name) }}
{{- $_ := set $wanted (printf "extra-%s" $name) (mergeOverwrite $defaults $values) }}
{{- end }}
{{- end }}
{{- $gateways := dict }}
{{- range $default, $values := $wanted }}
{{- $name := .name | default $default }}
{{- if hasKey $gateways $name }}{{ fail (printf "two gateways have the name %s: set a different `name` for one of them" $name) }}{{ end }}
{{- $_ := set $gateways $name $values }}
{{- end }}
{{- toJson $gateways }}
{{- end }}

{{- /* The names of the ConfigMaps that the control plane writes for gateways, separated by commas. */}}
{{- define "meshd.gatewayConfigMaps" }}
{{- $names := include "meshd.gateways" . | fromJson | keys | sortAlpha }}
{{- concat (list "meshd-gateway" "meshd-internal-gateway" "meshd-eastwest") $names | uniq | join ", " }}
{{- end }}

{{- define "meshd.trustDomain" }}
{{- (.Values.meshConfig).trustDomain | default .Values.control.trustDomain }}
{{- end }}

{{- /* The objects of a gateway, except its Service. Arguments: the chart's context, its name, its values, and its labels.
The pod contains what the injection webhook would add, so Kubernetes can create it while no control plane runs. */}}
{{- define "meshd.gateway" }}
{{- $root := first . }}
{{- $name := index . 1 }}
{{- $values := index . 2 }}
{{- $labels := include "meshd.strings" (list $root.Values.commonLabels (index . 3) (dict "app" $name "sidecar.istio.io/inject" "false")) | fromYaml }}
{{- /* Policies for Istio's gateway select this one, whatever its name is. */}}
{{- if and $values.name (has $labels.istio (list "ingressgateway" "egressgateway")) }}
{{- $labels = merge $labels (dict "meshd.dev/replaces" (printf "istio-%s" $labels.istio)) }}
{{- end }}
{{- $canonical := dict "service.istio.io/canonical-name" (get $labels "app.kubernetes.io/name" | default $name) }}
{{- $_ := set $canonical "service.istio.io/canonical-revision" (get $labels "app.kubernetes.io/version" | default $labels.version | default "latest") }}
{{- $podLabels := merge (dict "meshd.dev/proxy" "gateway") $labels $canonical }}
{{- $place := dict "kubernetes.io/hostname" "$(NODE_NAME)" "service.istio.io/workload-name" $name }}
{{- if $root.Values.remote }}
{{- with $root.Values.cluster }}{{ $_ := set $place "topology.istio.io/cluster" (toString .) }}{{ end }}
{{- with $root.Values.network }}{{ $_ := set $place "topology.istio.io/network" (toString .) }}{{ end }}
{{- end }}
{{- $scrape := dict "prometheus.io/scrape" "true" "prometheus.io/port" "15090" "prometheus.io/path" "/stats/prometheus" }}
{{- $annotations := dict "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes" "meshd-state" }}
{{- /* A running proxy follows a new trust domain only after a delay. */}}
{{- $_ := set $annotations "meshd.dev/trust-domain" (include "meshd.trustDomain" $root) }}
{{- $account := $values.serviceAccount | default $name }}
{{- $resources := include "meshd.gatewayResources" (list ($root.Values.sidecar).resources $values.resources) }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $account }}
  namespace: {{ $root.Release.Namespace }}
  {{- include "meshd.metadata" (list $root) }}
---
# The control plane writes the hash of the root certificate and the mesh's settings for a pod with these labels.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ $root.Release.Namespace }}
  {{- include "meshd.metadata" (list $root $podLabels) }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ $root.Release.Namespace }}
  {{- include "meshd.metadata" (list $root (pick $labels "app" "istio") (dict "meshd.dev/replicas" $values.replicas)) }}
spec:
  {{- include "meshd.replicas" (list $root $name $values) }}
  selector:
    matchLabels:
      app: {{ $name }}
  template:
    metadata:
      labels:
        {{- toYaml $podLabels | nindent 8 }}
      annotations:
        {{- include "meshd.strings" (list $scrape $annotations $root.Values.commonAnnotations $values.podAnnotations) | nindent 8 }}
    spec:
      serviceAccountName: {{ $account }}
      {{- with $root.Values.imagePullSecrets }}
      imagePullSecrets: {{ toJson . }}
      {{- end }}
      {{- with $values.terminationGracePeriodSeconds }}
      terminationGracePeriodSeconds: {{ . }}
      {{- end }}
      {{- include "meshd.scheduling" (list $root $name $values) }}
      securityContext:
        seccompProfile:
          type: RuntimeDefault
        # Ports 80 and 443 without being root
        sysctls:
        - name: net.ipv4.ip_unprivileged_port_start
          value: "0"
      {{- if $values.envoy }}
      initContainers:
      - name: meshd-envoy
        image: {{ $root.Values.envoyImage | default "docker.io/envoyproxy/envoy:v1.40.0" }}
        command: [cp, -f, /usr/local/bin/envoy, /var/lib/meshd/envoy]
        resources: {{ $resources }}
        securityContext:
          {{- include "meshd.restricted" . | nindent 10 }}
          {{- if not ($root.Capabilities.APIVersions.Has "security.openshift.io/v1") }}
          # The image of Envoy has the user root.
          runAsUser: 65532
          {{- end }}
        volumeMounts:
        - {name: meshd-state, mountPath: /var/lib/meshd}
      {{- end }}
      containers:
      - name: istio-proxy
        image: {{ $root.Values.image }}
        {{- /* The default of Kubernetes. Without the field, an upgrade would keep the default for the previous image. */}}
        imagePullPolicy: {{ regexMatch "(^[^:]*$|/[^:]*$|:latest$)" $root.Values.image | ternary "Always" "IfNotPresent" }}
        args:
        - gateway
        - --control=https://meshd-control.{{ $root.Release.Namespace }}.svc:15012
        - --token-file=/var/run/secrets/meshd-token/token
        - --state=/var/lib/meshd/proxy
        - --namespace=$(POD_NAMESPACE)
        - --service-account=$(SERVICE_ACCOUNT)
        {{- with $values.name }}
        - --name={{ . }}
        {{- end }}
        {{- if $values.envoy }}
        - --envoy=/var/lib/meshd/envoy
        {{- end }}
        {{- with $values.tunnels }}
        - {{ printf "--tunnels=%s" . | quote }}
        {{- end }}
        - --limit=drain-grace=$(DRAIN_GRACE)
        {{- range $key, $value := merge $labels $place }}
        - --label={{ $key }}={{ $value }}
        {{- end }}
        envFrom:
        - configMapRef: {name: {{ $name }}}
        env:
        # The container waits until this key exists.
        - name: MESHD_GATEWAY_CA_HASH
          valueFrom: {configMapKeyRef: {name: {{ $name }}, key: MESHD_GATEWAY_CA_HASH}}
        {{- $paths := dict "HOME" "/var/lib/meshd" "MESHD_RUNTIME_DIR" "/var/lib/meshd/run" "MESHD_GATEWAY_ISTIO_METRICS" (quote ":15020") }}
        {{- $fields := dict "POD_NAMESPACE" "metadata.namespace" "SERVICE_ACCOUNT" "spec.serviceAccountName" "POD_IP" "status.podIP" "NODE_NAME" "spec.nodeName" }}
        {{- $_ := set $fields "MESHD_GATEWAY_PROXY_CONFIG" (quote "metadata.annotations['proxy.istio.io/config']") }}
        {{- include "meshd.env" (list $paths $fields $values.env) }}
        ports:
        - {name: http-envoy-prom, containerPort: 15090, protocol: TCP}
        # A restart reads the ConfigMap again, which has changed if the mesh has a new CA.
        startupProbe:
          httpGet: {path: "/healthz/ready?wait=true", port: 15021}
          timeoutSeconds: 3
          periodSeconds: 1
          failureThreshold: 60
        readinessProbe:
          httpGet: {path: /healthz/ready, port: 15021}
          timeoutSeconds: 3
          periodSeconds: 15
          failureThreshold: 4
        resources: {{ $resources }}
        securityContext:
          {{- include "meshd.restricted" . | nindent 10 }}
        volumeMounts:
        - {name: meshd-state, mountPath: /var/lib/meshd}
        - {name: meshd-token, mountPath: /var/run/secrets/meshd-token, readOnly: true}
      volumes:
      - name: meshd-state
        emptyDir: {}
      - name: meshd-token
        projected:
          sources:
          - serviceAccountToken: {path: token, audience: meshd, expirationSeconds: 43200}
{{- include "meshd.availability" (list $root $name $values) }}
{{- end }}
