# gateway/servers-without-a-sidecar.md
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: billing-1
  labels: {kubernetes.io/service-name: billing}
addressType: IPv4
ports: [{name: http, port: 8080}]
endpoints:
- addresses: [10.0.0.21]
- addresses: [10.0.0.22]
