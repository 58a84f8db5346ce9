# Between networks: mesh mTLS is passed on by its server name, to those who speak it.
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: east-west, namespace: istio-system}
spec:
  selector: {istio: eastwestgateway}
  servers:
  - {port: {number: 15443, name: tls, protocol: TLS}, hosts: ["*.local"], tls: {mode: AUTO_PASSTHROUGH}}
---
apiVersion: v1
kind: Service
metadata: {name: reviews}
spec: {selector: {app: reviews}, ports: [{port: 9080, name: http}]}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: reviews}
spec: {host: reviews, subsets: [{name: v1, labels: {version: v1}}]}
---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: v1}
spec: {address: 10.0.0.1, labels: {app: reviews, version: v1}, serviceAccount: reviews}
---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: v2}
spec: {address: 10.0.0.2, labels: {app: reviews, version: v2}}
----------------------------------------
{kind: gateway, namespace: istio-system, labels: {istio: eastwestgateway}}
----------------------------------------
clusters:
  outbound_.9080_._.reviews.default.svc.cluster.local:
    port: 9080
    rules: [DestinationRule default/reviews]
    service: reviews.default.svc.cluster.local
    service_name: reviews
    service_namespace: default
  outbound_.9080_.v1_.reviews.default.svc.cluster.local:
    port: 9080
    rules: [DestinationRule default/reviews]
    service: reviews.default.svc.cluster.local
    service_name: reviews
    service_namespace: default
    subset: v1
    version: v1
endpoints:
  outbound_.9080_._.reviews.default.svc.cluster.local:
  - host: 10.0.0.1
    identity: spiffe://cluster.local/ns/default/sa/reviews
    mtls: true
    peer: {app: reviews, canonical_revision: v1, canonical_service: reviews, namespace: default, principal: 'spiffe://cluster.local/ns/default/sa/reviews',
      version: v1, workload: v1}
    port: 9080
  outbound_.9080_.v1_.reviews.default.svc.cluster.local:
  - host: 10.0.0.1
    identity: spiffe://cluster.local/ns/default/sa/reviews
    mtls: true
    peer: {app: reviews, canonical_revision: v1, canonical_service: reviews, namespace: default, principal: 'spiffe://cluster.local/ns/default/sa/reviews',
      version: v1, workload: v1}
    port: 9080
listeners:
  0.0.0.0_15443:
    chains:
      outbound_.9080_._.reviews.default.svc.cluster.local:
        match:
          application_protocols: [istio, istio-peer-exchange, istio-http/1.0, istio-http/1.1, istio-h2]
          server_names: [outbound_.9080_._.reviews.default.svc.cluster.local]
        tcp:
          clusters:
          - [outbound_.9080_._.reviews.default.svc.cluster.local, 1]
      outbound_.9080_.v1_.reviews.default.svc.cluster.local:
        match:
          application_protocols: [istio, istio-peer-exchange, istio-http/1.0, istio-http/1.1, istio-h2]
          server_names: [outbound_.9080_.v1_.reviews.default.svc.cluster.local]
        tcp:
          clusters:
          - [outbound_.9080_.v1_.reviews.default.svc.cluster.local, 1]
    direction: gateway
    port: 15443
