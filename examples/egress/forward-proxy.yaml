# Sidecars reach api.payments.example.com through the forward proxy proxy.example.com, port 3128.
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: proxy}
spec:
  host: proxy.example.com
  subsets:
  - name: payments
    trafficPolicy: {tunnel: {targetHost: api.payments.example.com, targetPort: 443}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: payments}
spec:
  hosts: [api.payments.example.com]
  tls:
  - match: [{sniHosts: [api.payments.example.com], port: 443}]
    route: [{destination: {host: proxy.example.com, subset: payments, port: {number: 3128}}}]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: outside}
spec:
  hosts: [proxy.example.com]
  location: MESH_EXTERNAL
  resolution: DNS
  ports: [{number: 3128, name: http, protocol: HTTP}]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: payments}
spec:
  hosts: [api.payments.example.com]
  location: MESH_EXTERNAL
  resolution: DNS
  ports: [{number: 443, name: tls, protocol: TLS}]
