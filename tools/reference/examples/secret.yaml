# traffic/egress.md#headers-from-secrets-egresspolicy
apiVersion: v1
kind: Secret
metadata: {name: payments}
stringData:
  api-key: replace-with-your-key
