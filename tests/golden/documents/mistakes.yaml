apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: reviews}
spec:
  hosts: [reviews]
  http:
  - route:
    - destination: {host: reviews}
      wieght: 1
    timeout: 5
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  servers: [
---
apiVersion: v1
kind: Service
metadata: {name: reviews}
spec:
  ports:
  - port: "9080"
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: fine}
spec:
  host: fine.example.com
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: back}
spec:
  selector: {istio: ingressgateway}
  servers:
  - port: {number: 80, name: http, protocol: HTTP}
    hosts: ["*"]
    defaultEndpoint: 127.0.0.1:80
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: app}
====================
mistakes.yaml:9:7: error IST0106 VirtualService default/reviews: spec.http[0].route[0].wieght: unknown field; did you mean "weight"?
mistakes.yaml:10:14: error IST0106 VirtualService default/reviews: spec.http[0].timeout: expected a duration such as 2s or 100ms, found the number 5; write 5s for seconds
mistakes.yaml:17:1: error MD0001: invalid YAML: did not find expected node content while parsing a flow node; add the missing value or closing bracket
mistakes.yaml:23:11: error IST0106 Service default/reviews: spec.ports[0].port: expected a whole number, found the text "9080"; remove the quotes
mistakes.yaml:29:9: warning IST0174 DestinationRule default/fine: no service has the host fine.example.com; this rule has no effect
mistakes.yaml:39:5: info MD0005 Gateway default/back: spec.servers[0].defaultEndpoint: this field has no effect: Istio never implemented it
mistakes.yaml:42:1: info MD0004 Deployment default/app: kind: the kind Deployment is not mesh configuration: meshd uses it only for analysis
