# kubernetes/gateways.md#change-the-proxy-of-a-gateway
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: internal}
spec:
  controllerName: meshd.dev/gateway-controller
  parametersRef: {group: "", kind: ConfigMap, name: internal-gateways, namespace: meshd-system}
