# All services together can send 10 requests per second to the host, and only `billing` may call it.
apiVersion: meshd.dev/v1
kind: RateLimit
metadata: {name: payments, namespace: istio-system}
spec:
  selector: {matchLabels: {istio: egress}}
  limits:
  - requests: 10
    per: second
    to:
    - operation: {hosts: [api.payments.example.com]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: payments, namespace: istio-system}
spec:
  selector: {matchLabels: {istio: egress}}
  action: DENY
  rules:
  - from:
    - source: {notPrincipals: [cluster.local/ns/default/sa/billing]}    # in Kubernetes: the service account of the pod
    to:
    - operation: {hosts: [api.payments.example.com]}
