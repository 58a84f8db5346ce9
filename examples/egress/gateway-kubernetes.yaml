# An egress gateway in Kubernetes, with the name egress.internal. meshd replaces the image `auto` by its own image.
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: egress, namespace: meshd-system}
spec:
  hosts: [egress.internal]
  location: MESH_INTERNAL
  resolution: STATIC
  ports: [{number: 80, name: http, protocol: HTTP}]
  workloadSelector: {labels: {istio: egress}}
---
apiVersion: v1
kind: Service
metadata: {name: egress, namespace: meshd-system}
spec:
  selector: {istio: egress}
  ports: [{name: http, port: 80}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: egress, namespace: meshd-system}
spec:
  selector: {matchLabels: {istio: egress}}
  template:
    metadata:
      labels: {istio: egress, sidecar.istio.io/inject: "true"}
      annotations: {inject.istio.io/templates: gateway}
    spec:
      securityContext: {sysctls: [{name: net.ipv4.ip_unprivileged_port_start, value: "0"}]}   # port 80 without root
      containers:
      - {name: istio-proxy, image: auto}
