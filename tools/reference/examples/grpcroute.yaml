# kubernetes/gateways.md#gateway-api
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: orders}
spec:
  parentRefs: [{name: public}]
  hostnames: [shop.example.com]
  rules:
  - matches: [{method: {service: shop.Orders}}]
    backendRefs: [{name: orders, port: 50051}]
