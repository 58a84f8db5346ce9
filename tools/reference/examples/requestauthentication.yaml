# security/user-tokens.md
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: api}
spec:
  selector: {matchLabels: {app: api}}
  jwtRules:
  - issuer: https://login.example.com
    audiences: [api]
    outputClaimToHeaders:
    - {header: x-user, claim: sub}
