# kubernetes/gateways.md#gateway-api
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata: {name: billing}
spec:
  targetRefs: [{group: "", kind: Service, name: billing}]
  validation:
    hostname: billing.example.com
    wellKnownCACertificates: System
