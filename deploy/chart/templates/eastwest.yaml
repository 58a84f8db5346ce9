{{- if .Values.network }}
{{- $network := dict "topology.istio.io/network" .Values.network }}
# By its labels every control plane knows that it leads into the network.
apiVersion: v1
kind: Service
metadata:
  name: meshd-eastwest
  namespace: {{ .Release.Namespace }}
  # The annotation is for the type NodePort: all nodes lead into the network.
  {{- include "meshd.metadata" (list . $network (dict "traffic.istio.io/nodeSelector" "{}")) }}
spec:
  type: {{ .Values.gateway.serviceType }}
  selector:
    app: meshd-eastwest
    istio: eastwestgateway
  ports:
  - name: tls
    port: 15443
{{- $values := omit .Values.gateway "name" "serviceAccount" "env" "envoy" "resources" }}
{{- /* The second label tells other clusters that callers can name an instance. */}}
{{- $labels := merge (dict "istio" "eastwestgateway" "meshd.dev/instance-routing" "true") $network }}
{{- include "meshd.gateway" (list . "meshd-eastwest" $values $labels) }}
---
# It passes mutual TLS on as it is, to services of the mesh and nobody else.
apiVersion: networking.istio.io/v1
kind: Gateway
metadata:
  name: meshd-eastwest
  namespace: {{ .Release.Namespace }}
  {{- /* Without this policy, a rollback to a revision in which this object is a hook would delete it. */}}
  {{- $annotations := dict "helm.sh/resource-policy" "keep" }}
  {{- if and (include "meshd.online" .) (not (.Capabilities.APIVersions.Has "networking.istio.io/v1/Gateway")) }}
  {{- /* Helm can create this kind only after its definition. With the label and the names, the next upgrade adopts the object. */}}
  {{- $_ := set $annotations "helm.sh/hook" "post-install,post-upgrade" }}
  {{- $_ := set $annotations "meta.helm.sh/release-name" .Release.Name }}
  {{- $_ := set $annotations "meta.helm.sh/release-namespace" .Release.Namespace }}
  {{- end }}
  {{- include "meshd.metadata" (list . (dict "app.kubernetes.io/managed-by" "Helm") $annotations) }}
spec:
  selector:
    istio: eastwestgateway
  servers:
  - port:
      number: 15443
      name: tls
      protocol: TLS
    tls:
      mode: AUTO_PASSTHROUGH
    hosts:
    - "*.local"
{{- end }}
