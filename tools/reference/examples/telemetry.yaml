# observe/access-logs.md
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: errors}
spec:
  accessLogging:
  - providers: [{name: envoy}]
    filter: {expression: response.code >= 500}
