# Sends the calls for api.payments.example.com through the egress gateway, which adds TLS.
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: payments}
spec:
  hosts: [api.payments.example.com]
  location: MESH_EXTERNAL
  resolution: DNS
  ports:
  - {number: 80, name: http, protocol: HTTP, targetPort: 443}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: payments}
spec:
  host: api.payments.example.com
  trafficPolicy: {tls: {mode: SIMPLE}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: egress, namespace: istio-system}
spec:
  host: egress.internal
  trafficPolicy: {tls: {mode: ISTIO_MUTUAL}}
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: egress}
spec:
  selector: {istio: egress}
  servers:
  - port: {number: 80, name: https, protocol: HTTPS}
    hosts: ["*"]
    tls: {mode: ISTIO_MUTUAL}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: payments}
spec:
  hosts: [api.payments.example.com]
  gateways: [mesh, egress]
  http:
  - match: [{gateways: [mesh]}]     # from the sidecars to the egress gateway
    route:
    - destination: {host: egress.internal}
  - match: [{gateways: [egress]}]   # from the egress gateway to the host
    route:
    - destination: {host: api.payments.example.com, port: {number: 80}}
