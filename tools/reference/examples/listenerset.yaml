# kubernetes/gateways.md#gateway-api
apiVersion: gateway.networking.k8s.io/v1
kind: ListenerSet
metadata: {name: blog, namespace: blog}
spec:
  parentRef: {name: public, namespace: default}
  listeners:
  - name: https
    port: 443
    protocol: HTTPS
    hostname: blog.example.com
    tls: {certificateRefs: [{name: blog-tls}]}
