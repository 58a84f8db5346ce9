apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: bench}
spec:
  selector: {istio: ingressgateway}
  servers:
  - port: {number: 8080, name: http, protocol: HTTP}
    hosts: ["*"]
  - port: {number: 8443, name: https, protocol: HTTPS}
    hosts: ["*"]
    tls: {mode: SIMPLE, serverCertificate: @FOLDER@/gateway.crt, privateKey: @FOLDER@/gateway.key, ecdhCurves: [P-256]}
  - port: {number: 9000, name: tcp, protocol: TCP}
    hosts: ["*"]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: bench}
spec:
  hosts: ["*"]
  gateways: [bench]
  http:
  - match:
    - uri: {prefix: /admin}
    directResponse: {status: 404}
  - match:
    - uri: {prefix: /}
    timeout: 15s
    retries: {attempts: 2, perTryTimeout: 5s, retryOn: "connect-failure,refused-stream,gateway-error"}
    route:
    - destination: {host: backend.example, port: {number: 80}}
  tcp:
  - match:
    - port: 9000
    route:
    - destination: {host: backend.example, port: {number: 90}}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: backend}
spec:
  hosts: [backend.example]
  location: MESH_EXTERNAL
  resolution: STATIC
  ports:
  - {number: 80, name: http, protocol: HTTP, targetPort: @BACKEND@}
  - {number: 90, name: tcp, protocol: TCP, targetPort: @BACKEND@}
  endpoints:
  - address: 127.0.0.1
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
# A gateway's own namespace.
metadata: {name: bench, namespace: istio-system}
spec:
  selector:
    matchLabels: {istio: ingressgateway}
  action: ALLOW
  rules:
  - to:
    - operation: {methods: ["GET", "POST"], paths: ["/", "/api/*", "/bytes*"]}
  - to:
    - operation: {ports: ["9000"]}
