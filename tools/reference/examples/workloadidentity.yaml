# security/workload-api.md
apiVersion: meshd.dev/v1
kind: WorkloadIdentity
metadata: {name: payments}
spec:
  serviceAccount: payments
  nodes: [web-*]
  selectors: {systemdUnits: [payments.service]}
