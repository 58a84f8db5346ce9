# Redirect / to the product page.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata:
  name: front-page
spec:
  hosts: ["*"]
  gateways: [bookinfo-gateway]
  http:
  - match:
    - uri: {exact: /}
    redirect: {uri: /productpage, redirectCode: 302}
