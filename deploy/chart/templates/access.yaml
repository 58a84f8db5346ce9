{{- if not .Values.remote }}
{{- /* Argo CD starts the control planes first, so it prunes no volume with the CA while they lack that CA. */}}
{{- $metadata := include "meshd.metadata" (list . dict (dict "argocd.argoproj.io/sync-wave" "-1")) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: meshd-control
  namespace: {{ .Release.Namespace }}
  {{- $metadata }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: meshd-control
  {{- $metadata }}
rules:
- apiGroups: [""]
  resources: [namespaces, services, pods, nodes, configmaps, secrets]  # secrets: certificates of gateways
  verbs: [list, watch]
- apiGroups: [""]
  resources: [events]  # why a pod does not start
  verbs: [list]
- apiGroups: [apps]
  resources: [deployments, replicasets, statefulsets, daemonsets]  # pods that cannot be created
  verbs: [list, watch]
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices]
  verbs: [list, watch]
- apiGroups: [networking.k8s.io]
  resources: [ingresses, ingressclasses]
  verbs: [list, watch]
- apiGroups:
  - networking.istio.io
  - security.istio.io
  - telemetry.istio.io
  - extensions.istio.io
  - config.istio.io
  - gateway.networking.k8s.io
  - meshd.dev
  resources: ["*"]
  verbs: [list, watch]
{{- if .Values.control.edits }}
# What operators change by meshd apply
- apiGroups:
  - networking.istio.io
  - security.istio.io
  - telemetry.istio.io
  - extensions.istio.io
  - config.istio.io
  - gateway.networking.k8s.io
  - meshd.dev
  resources: ["*"]
  verbs: [create, update, patch, delete]
{{- end }}
# How the objects of the Gateway API stand, written into their status
- apiGroups: [gateway.networking.k8s.io]
  resources:
  - gatewayclasses
  - gateways
  - listenersets
  - httproutes
  - grpcroutes
  - tlsroutes
  - tcproutes
  - backendtlspolicies
  verbs: [get]
- apiGroups: [gateway.networking.k8s.io]
  resources:
  - gatewayclasses/status
  - gateways/status
  - listenersets/status
  - httproutes/status
  - grpcroutes/status
  - tlsroutes/status
  - tcproutes/status
  - backendtlspolicies/status
  verbs: [update]
# The addresses of the gateway, written into the status of Ingresses
- apiGroups: [networking.k8s.io]
  resources: [ingresses]
  verbs: [get]
- apiGroups: [networking.k8s.io]
  resources: [ingresses/status]
  verbs: [update]
# The status and Events of Rollouts, and the versions that their Deployments want
- apiGroups: [meshd.dev]
  resources: [rollouts]
  verbs: [get]
- apiGroups: [meshd.dev]
  resources: [rollouts/status]
  verbs: [update]
- apiGroups: [""]
  resources: [events]
  verbs: [create]
- apiGroups: [apps]
  resources: [deployments, replicasets]
  verbs: [get, list, watch]
{{- if .Values.control.deployGateways }}
# The proxies that each Gateway of the Gateway API gets
- apiGroups: [gateway.networking.k8s.io]
  resources: [gatewayclasses]
  verbs: [create]
- apiGroups: [""]
  resources: [serviceaccounts, services]
  verbs: [list, create, patch, delete]
- apiGroups: [apps]
  resources: [deployments]
  verbs: [list, create, patch, delete]
- apiGroups: [autoscaling]
  resources: [horizontalpodautoscalers]
  verbs: [list, create, patch, delete]
- apiGroups: [policy]
  resources: [poddisruptionbudgets]
  verbs: [list, create, patch, delete]
{{- end }}
# Whose the tokens are that sidecars join with
- apiGroups: [authentication.k8s.io]
  resources: [tokenreviews]
  verbs: [create]
{{- if .Values.control.secretRbac }}
# Whether the service account of a proxy may list Secrets
- apiGroups: [authorization.k8s.io]
  resources: [subjectaccessreviews]
  verbs: [create]
{{- end }}
# The certificate by which the API server knows the webhooks
- apiGroups: [admissionregistration.k8s.io]
  resources: [mutatingwebhookconfigurations, validatingwebhookconfigurations]
  resourceNames: [meshd]
  verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: meshd-control
  {{- $metadata }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: meshd-control
subjects:
- kind: ServiceAccount
  name: meshd-control
  namespace: {{ .Release.Namespace }}
---
# In its own namespace. Of several control planes one writes: the one that holds a Lease
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: meshd-control
  namespace: {{ .Release.Namespace }}
  {{- $metadata }}
rules:
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [get, list, create, update, delete]
# The CA and the other state
- apiGroups: [""]
  resources: [secrets]
  verbs: [get, create, delete]
- apiGroups: [""]
  resources: [secrets]
  resourceNames: [meshd-state]
  verbs: [update]
# Gateways that were there before the webhook are made anew
- apiGroups: [""]
  resources: [pods]
  verbs: [list, delete]
# The environment variables of the chart's gateways
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [{{ include "meshd.gatewayConfigMaps" . }}]
  verbs: [update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: meshd-control
  namespace: {{ .Release.Namespace }}
  {{- $metadata }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: meshd-control
subjects:
- kind: ServiceAccount
  name: meshd-control
  namespace: {{ .Release.Namespace }}
{{- end }}
