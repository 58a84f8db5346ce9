# The account of a control plane that reads a cluster, and what it may see: kubectl apply -f access.yaml
apiVersion: v1
kind: Namespace
metadata:
  name: meshd-system
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: control
  namespace: meshd-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: meshd-store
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
  verbs: [get, list, watch]
- apiGroups: [networking.k8s.io]
  resources: [ingresses/status]
  verbs: [update]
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
# The versions that the Deployments of Rollouts want
- apiGroups: [apps]
  resources: [deployments, replicasets]
  verbs: [get, list, watch]
# Whose the tokens are that pods join with
- apiGroups: [authentication.k8s.io]
  resources: [tokenreviews]
  verbs: [create]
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
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: meshd-store
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: meshd-store
subjects:
- kind: ServiceAccount
  name: control
  namespace: meshd-system
---
# Of several control planes one writes: the one that holds a Lease
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: meshd-store
  namespace: meshd-system
rules:
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [get, create, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: meshd-store
  namespace: meshd-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: meshd-store
subjects:
- kind: ServiceAccount
  name: control
  namespace: meshd-system
