# The store of the mesh for the pair: one service, @PROTOCOL@.
apiVersion: v1
kind: Service
metadata: {name: backend, namespace: default}
spec:
  selector: {app: backend}
  ports:
  - {name: @PROTOCOL@, port: 80, targetPort: @BACKEND@}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: backend, namespace: default}
spec:
  hosts: [backend]
  http:
  - match:
    - uri: {prefix: /admin}
    directResponse: {status: 404}
  - match:
    - uri: {prefix: /api/shop.v1.Shop/}
    timeout: 15s
    retries: {attempts: 2, retryOn: "connect-failure,refused-stream,unavailable"}
    route:
    - destination: {host: backend}
  - route:
    - destination: {host: backend}
    timeout: 15s
    retries: {attempts: 2, perTryTimeout: 5s, retryOn: "connect-failure,refused-stream,gateway-error,unavailable"}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: backend, namespace: default}
spec:
  selector:
    matchLabels: {app: backend}
  action: ALLOW
  rules:
  - from:
    - source: {principals: [cluster.local/ns/default/sa/client]}
    to:
    - operation: {methods: ["GET", "POST"], paths: ["/", "/api/*", "/bytes*"]}
