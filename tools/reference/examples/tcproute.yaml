# kubernetes/gateways.md#gateway-api
apiVersion: gateway.networking.k8s.io/v1
kind: TCPRoute
metadata: {name: mqtt}
spec:
  parentRefs: [{name: public, sectionName: mqtt}]   # a listener with the protocol TCP
  rules:
  - backendRefs: [{name: broker, port: 1883}]
