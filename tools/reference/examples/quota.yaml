# traffic/quotas.md
apiVersion: meshd.dev/v1
kind: Quota
metadata: {name: api}
spec:
  selector: {matchLabels: {app: api}}
  amount: 10000
  per: month
  by: ["request.headers[x-api-key]"]
