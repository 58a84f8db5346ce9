# traffic/rate-limits.md
apiVersion: meshd.dev/v1
kind: RateLimit
metadata: {name: login, namespace: istio-system}
spec:
  selector: {matchLabels: {istio: ingressgateway}}
  limits:
  - requests: 10
    per: minute
    by: [remote.ip]
    to:
    - operation: {paths: [/login]}
