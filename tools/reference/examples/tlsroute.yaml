# kubernetes/gateways.md#gateway-api
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
metadata: {name: vault}
spec:
  parentRefs: [{name: public, sectionName: tls}]   # a listener with the protocol TLS
  hostnames: [vault.example.com]
  rules:
  - backendRefs: [{name: vault, port: 8200}]
