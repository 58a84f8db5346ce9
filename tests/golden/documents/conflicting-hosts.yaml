apiVersion: v1
kind: Service
metadata: {name: reviews}
spec: {ports: [{port: 9080, name: http}]}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: one}
spec: {hosts: [reviews], http: [{route: [{destination: {host: reviews}}]}]}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: two}
spec:
  hosts: [reviews.default.svc.cluster.local]
  http: [{route: [{destination: {host: reviews}}]}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: private, namespace: prod}
spec:
  hosts: [reviews.prod.svc.cluster.local]
  exportTo: [.]
  http: [{route: [{destination: {host: reviews.default.svc.cluster.local}}]}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: gateway-only}
spec:
  hosts: [reviews]
  gateways: [edge]
  http: [{route: [{destination: {host: reviews}}]}]
====================
conflicting-hosts.yaml:9:16: error IST0109 VirtualService default/one: default/one, default/two all define reviews.default.svc.cluster.local for the same sidecars, which use only the oldest of them: merge them
conflicting-hosts.yaml:15:11: error IST0109 VirtualService default/two: default/one, default/two all define reviews.default.svc.cluster.local for the same sidecars, which use only the oldest of them: merge them
conflicting-hosts.yaml:31:14: error IST0101 VirtualService default/gateway-only: there is no gateway "edge", so these routes have no effect there
conflicting-hosts.yaml:31:14: warning IST0132 VirtualService default/gateway-only: the gateway default/edge serves no host of this VirtualService (reviews), so its routes have no effect there
