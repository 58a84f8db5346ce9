# gateway/servers-without-a-sidecar.md
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: billing-1}
spec:
  address: 10.0.0.21
  ports: {http: 8080}
  labels: {app: billing}   # a Service with this selector gets the endpoint
