# oauth2-proxy in Kubernetes, as the authorizer login.internal. See docs/security/login-page.md.
apiVersion: apps/v1
kind: Deployment
metadata: {name: oauth2-proxy}
spec:
  selector: {matchLabels: {app: oauth2-proxy}}
  template:
    metadata: {labels: {app: oauth2-proxy}}
    spec:
      containers:
      - name: oauth2-proxy
        image: quay.io/oauth2-proxy/oauth2-proxy
        args: [--provider=oidc, "--oidc-issuer-url=https://login.example.com",
               "--redirect-url=https://shop.example.com/oauth2/callback", --email-domain=example.com,
               --code-challenge-method=S256, --insecure-oidc-skip-nonce=false,
               "--http-address=0.0.0.0:4180", --reverse-proxy, "--upstream=static://200", --set-xauthrequest,
               --skip-provider-button, --ping-path=/oauth2/ping, --ready-path=/oauth2/ready]
        envFrom: [{secretRef: {name: oauth2-proxy}}]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: login}
spec:
  hosts: [login.internal]
  location: MESH_INTERNAL
  resolution: STATIC
  ports: [{number: 4180, name: http, protocol: HTTP}]
  workloadSelector: {labels: {app: oauth2-proxy}}
