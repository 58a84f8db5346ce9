# An installation with the names of Istio's profile demo, for its tutorials and for existing scripts.
# It needs a cluster without Istio (docs/migrate/from-istio.md).
requiredNamespace: istio-system

meshConfig:
  accessLogFile: /dev/stdout

control:
  caSecret: cacerts
  caSecretOptional: true

gateway:
  name: istio-ingressgateway
  serviceAccount: istio-ingressgateway-service-account
  # The tutorials read the log of one pod. Use 2 or more in production.
  replicas: 1
  podLabels: &ingress
    istio: ingressgateway
    app: istio-ingressgateway
    app.kubernetes.io/name: istio-ingressgateway
    release: istio
  serviceLabels: *ingress
  ports:
  - {name: status-port, port: 15021, targetPort: 15021}
  - {name: http2, port: 80, targetPort: 8080}
  - {name: https, port: 443, targetPort: 8443}
  - {name: tcp, port: 31400, targetPort: 31400}
  - {name: tls, port: 15443, targetPort: 15443}

egressGateway:
  enabled: true
  name: istio-egressgateway
  serviceAccount: istio-egressgateway-service-account
  replicas: 1
  podLabels: &egress
    istio: egressgateway
    app: istio-egressgateway
    app.kubernetes.io/name: istio-egressgateway
    release: istio
  serviceLabels: *egress
  ports:
  - {name: http2, port: 80, targetPort: 8080}
  - {name: https, port: 443, targetPort: 8443}
