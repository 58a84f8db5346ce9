# gateway/protect.md#ask-for-a-password-basic-authentication
apiVersion: meshd.dev/v1
kind: Password
metadata: {name: admin, namespace: istio-system}
spec:
  selector: {matchLabels: {istio: ingressgateway}}
  file: staff.htpasswd
  to:
  - operation: {hosts: [shop.example.com], paths: [/admin, /admin/*]}
