# gateway/servers-without-a-sidecar.md
apiVersion: v1
kind: Endpoints
metadata: {name: billing}   # the name of the Service
subsets:
- addresses: [{ip: 10.0.0.21}, {ip: 10.0.0.22}]
  ports: [{name: http, port: 8080}]
