# traffic/health-and-failover.md#health-checks
apiVersion: networking.istio.io/v1
kind: WorkloadGroup
metadata: {name: reviews}
spec:
  metadata: {labels: {app: reviews}}
  template: {serviceAccount: reviews}
  probe:
    periodSeconds: 5
    httpGet: {path: /health, port: 8080}
