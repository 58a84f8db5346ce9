# security/allow-and-block-lists.md
apiVersion: meshd.dev/v1
kind: AccessList
metadata: {name: office, namespace: istio-system}
spec:
  selector: {matchLabels: {istio: ingressgateway}}
  action: ALLOW
  entries: [192.0.2.0/24, 198.51.100.7]
  to:
  - operation: {hosts: [wiki.example.com]}
