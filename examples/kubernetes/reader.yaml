# The account by which the control planes of other clusters read which services this cluster has, and who asks to join;
# it may change nothing and see no secrets: kubectl apply -f reader.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: meshd-reader
  namespace: meshd-system
---
# Kubernetes puts the account's token here.
apiVersion: v1
kind: Secret
type: kubernetes.io/service-account-token
metadata:
  name: meshd-reader
  namespace: meshd-system
  annotations:
    kubernetes.io/service-account.name: meshd-reader
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: meshd-reader
rules:
- apiGroups: [""]
  resources: [namespaces, services, pods, nodes]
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
- apiGroups: [networking.istio.io]
  resources: [workloadentries]
  verbs: [list, watch]
- apiGroups: [authentication.k8s.io]
  resources: [tokenreviews]
  verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: meshd-reader
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: meshd-reader
subjects:
- kind: ServiceAccount
  name: meshd-reader
  namespace: meshd-system
