apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec:
  hosts: [shop, shop.example.com]
  gateways: [mesh, public]
  http:
  - route:
    - destination: {host: shop, subset: v1}
