# An egress gateway on a server, with the name egress.internal. Replace 10.0.0.9 by the address of the server.
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: egress, namespace: istio-system}
spec:
  hosts: [egress.internal]
  location: MESH_INTERNAL
  resolution: STATIC
  ports: [{number: 80, name: http, protocol: HTTP, targetPort: 8180}]
  endpoints: [{address: 10.0.0.9}]
