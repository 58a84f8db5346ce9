{{- if .Values.remote }}
# The control plane of another cluster, under the name that pods and the API server here call it by.
apiVersion: v1
kind: Service
metadata:
  name: meshd-control
  namespace: {{ .Release.Namespace }}
  {{- include "meshd.metadata" (list .) }}
spec:
  ports:
  - name: https-api
    port: 15012
  - name: https-webhooks
    port: 443
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: meshd-control
  namespace: {{ .Release.Namespace }}
  {{- include "meshd.metadata" (list . (dict "kubernetes.io/service-name" "meshd-control")) }}
addressType: {{ contains ":" .Values.remote | ternary "IPv6" "IPv4" }}
endpoints:
- addresses: ["{{ .Values.remote }}"]
ports:
- name: https-api
  port: 15012
- name: https-webhooks
  port: 443
---
# It writes the certificate by which the API server here knows it.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: meshd-remote
  {{- include "meshd.metadata" (list .) }}
rules:
- apiGroups: [admissionregistration.k8s.io]
  resources: [mutatingwebhookconfigurations, validatingwebhookconfigurations]
  resourceNames: [meshd-remote]
  verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: meshd-remote
  {{- include "meshd.metadata" (list .) }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: meshd-remote
subjects:
- kind: ServiceAccount
  name: meshd-reader
  namespace: {{ .Release.Namespace }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: meshd-remote
  namespace: {{ .Release.Namespace }}
  {{- include "meshd.metadata" (list .) }}
rules:
# Gateways that were here before the webhook are made anew
- apiGroups: [""]
  resources: [pods]
  verbs: [list, delete]
# The environment variables of the chart's gateways
- apiGroups: [""]
  resources: [configmaps]
  verbs: [list]
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [{{ include "meshd.gatewayConfigMaps" . }}]
  verbs: [update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: meshd-remote
  namespace: {{ .Release.Namespace }}
  {{- include "meshd.metadata" (list .) }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: meshd-remote
subjects:
- kind: ServiceAccount
  name: meshd-reader
  namespace: {{ .Release.Namespace }}
{{- end }}
