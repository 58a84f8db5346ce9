apiVersion: v1
kind: Service
metadata: {name: reviews}
spec:
  selector: {app: reviews}
  ports: [{port: 9080, name: http}]
---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: reviews-v1}
spec:
  address: 10.0.0.1
  serviceAccount: bookinfo-reviews
  labels: {app: reviews, version: v1, security.istio.io/tlsMode: istio}
---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: reviews-v2}
spec:
  address: 10.0.0.2
  labels: {app: reviews, version: v2}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: reviews}
spec:
  host: reviews
  trafficPolicy:
    loadBalancer: {simple: ROUND_ROBIN}
    connectionPool:
      tcp: {maxConnections: 10, connectTimeout: 2s}
      http: {http1MaxPendingRequests: 5, idleTimeout: 30s}
    tls: {mode: ISTIO_MUTUAL}
  subsets:
  - name: random
    labels: {}
    trafficPolicy: {loadBalancer: {simple: RANDOM}}
  - name: plain
    labels: {version: v1}
    trafficPolicy:
      tls: {mode: DISABLE}
      portLevelSettings:
      - port: {number: 9080}
        tls: {mode: SIMPLE, caCertificates: /etc/ca.pem, subjectAltNames: [reviews.example.com]}
----------------------------------------
{namespace: default, trust_domain: example.org}
----------------------------------------
clusters:
  outbound|9080|plain|reviews.default.svc.cluster.local:
    port: 9080
    rules: [DestinationRule default/reviews]
    service: reviews.default.svc.cluster.local
    service_name: reviews
    service_namespace: default
    subset: plain
    tls:
      ca_certificates: /etc/ca.pem
      mode: SIMPLE
      subject_alt_names: [reviews.example.com]
    tls_reason: DestinationRule default/reviews says SIMPLE
    version: v1
  outbound|9080|random|reviews.default.svc.cluster.local:
    balancing: RANDOM
    limits: {connect_timeout: 2.0, idle_timeout: 30.0, max_connections: 10, max_pending_requests: 5}
    port: 9080
    rules: [DestinationRule default/reviews]
    service: reviews.default.svc.cluster.local
    service_name: reviews
    service_namespace: default
    subset: random
    tls:
      mode: ISTIO_MUTUAL
      sni: outbound_.9080_.random_.reviews.default.svc.cluster.local
      trust_domains: [example.org]
    tls_reason: DestinationRule default/reviews says ISTIO_MUTUAL
  outbound|9080||reviews.default.svc.cluster.local:
    balancing: ROUND_ROBIN
    limits: {connect_timeout: 2.0, idle_timeout: 30.0, max_connections: 10, max_pending_requests: 5}
    port: 9080
    rules: [DestinationRule default/reviews]
    service: reviews.default.svc.cluster.local
    service_name: reviews
    service_namespace: default
    tls:
      mode: ISTIO_MUTUAL
      sni: outbound_.9080_._.reviews.default.svc.cluster.local
      trust_domains: [example.org]
    tls_reason: DestinationRule default/reviews says ISTIO_MUTUAL
endpoints:
  outbound|9080|plain|reviews.default.svc.cluster.local:
  - host: 10.0.0.1
    identity: spiffe://example.org/ns/default/sa/bookinfo-reviews
    mtls: true
    peer: {app: reviews, canonical_revision: v1, canonical_service: reviews, namespace: default, principal: 'spiffe://example.org/ns/default/sa/bookinfo-reviews',
      version: v1, workload: reviews-v1}
    port: 9080
  outbound|9080|random|reviews.default.svc.cluster.local:
  - host: 10.0.0.1
    identity: spiffe://example.org/ns/default/sa/bookinfo-reviews
    mtls: true
    peer: {app: reviews, canonical_revision: v1, canonical_service: reviews, namespace: default, principal: 'spiffe://example.org/ns/default/sa/bookinfo-reviews',
      version: v1, workload: reviews-v1}
    port: 9080
  - host: 10.0.0.2
    peer: {app: reviews, canonical_revision: v2, canonical_service: reviews, namespace: default, version: v2, workload: reviews-v2}
    port: 9080
