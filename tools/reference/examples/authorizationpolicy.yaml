# security/authorization.md
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: reviews}
spec:
  selector: {matchLabels: {app: reviews}}
  rules:
  - from:
    - source: {serviceAccounts: [web]}
    to:
    - operation: {methods: [GET]}
