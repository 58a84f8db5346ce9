# traffic/egress.md#block-hosts-for-one-namespace-or-service
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: default, namespace: shop}
spec:
  egress:
  - hosts: ["./*", "billing/*"]   # the services of these two namespaces
  outboundTrafficPolicy: {mode: REGISTRY_ONLY}
