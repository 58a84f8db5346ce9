# operate/multi-network.md
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data:
  meshNetworks: |
    networks:
      west:
        endpoints: [{fromCidr: 10.88.0.0/16}]
        gateways: [{address: 192.0.2.7, port: 15443}]
