# concepts/configuration-model.md#namespaces
apiVersion: v1
kind: Namespace
metadata:
  name: shop
  labels: {istio-injection: enabled}   # in Kubernetes, new pods get a sidecar
