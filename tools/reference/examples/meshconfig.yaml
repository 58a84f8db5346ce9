# operate/change-configuration.md#settings-for-the-whole-mesh
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data:
  mesh: |
    connectTimeout: 5s
    accessLogEncoding: JSON
    meshMTLS: {minProtocolVersion: TLSV1_3}
    defaultConfig:
      terminationDrainDuration: 30s
