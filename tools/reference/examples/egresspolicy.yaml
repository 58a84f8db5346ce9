# traffic/egress.md#headers-from-secrets-egresspolicy
apiVersion: meshd.dev/v1
kind: EgressPolicy
metadata: {name: mail}
spec:
  host: api.mail.example.com
  serviceAccounts: [worker]
  keys:
  - {header: x-api-key, secret: mail}
