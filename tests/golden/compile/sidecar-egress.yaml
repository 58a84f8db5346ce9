# Port 9080 has what one listener brings, the other ports what the other does; unknown hosts are refused.
apiVersion: v1
kind: Service
metadata: {name: reviews, namespace: shop}
spec: {clusterIP: 10.0.0.1, ports: [{port: 9080, name: http}, {port: 9443, name: tls}]}
---
apiVersion: v1
kind: Service
metadata: {name: ratings, namespace: shop}
spec: {clusterIP: 10.0.0.2, ports: [{port: 9080, name: http}]}
---
apiVersion: v1
kind: Service
metadata: {name: db, namespace: data}
spec: {clusterIP: 10.0.0.3, ports: [{port: 5432, name: tcp}, {port: 9080, name: http-admin}]}
---
apiVersion: v1
kind: Service
metadata: {name: unseen, namespace: far}
spec: {ports: [{port: 80, name: http}]}
---
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: narrow, namespace: shop}
spec:
  workloadSelector: {labels: {app: web}}
  outboundTrafficPolicy: {mode: REGISTRY_ONLY}
  egress:
  - port: {number: 9080, protocol: HTTP, name: http}
    hosts: ["./reviews.shop.svc.cluster.local"]
  - port: {number: 5432, protocol: TCP, name: tcp-local}
    bind: 127.0.0.9
    captureMode: NONE
    hosts: ["data/db.data.svc.cluster.local"]
  - hosts: ["data/*"]
----------------------------------------
{namespace: shop, labels: {app: web}}
----------------------------------------
clusters:
  outbound|5432||db.data.svc.cluster.local:
    addresses: [10.0.0.3]
    opaque: true
    port: 5432
    service: db.data.svc.cluster.local
    service_name: db
    service_namespace: data
    tls:
      mode: AUTO
      sni: outbound_.5432_._.db.data.svc.cluster.local
      trust_domains: [cluster.local]
  outbound|80||unseen.far.svc.cluster.local: null
  outbound|9080||ratings.shop.svc.cluster.local: null
  outbound|9080||reviews.shop.svc.cluster.local:
    addresses: [10.0.0.1]
    port: 9080
    service: reviews.shop.svc.cluster.local
    service_name: reviews
    service_namespace: shop
    tls:
      mode: AUTO
      sni: outbound_.9080_._.reviews.shop.svc.cluster.local
      trust_domains: [cluster.local]
  outbound|9443||reviews.shop.svc.cluster.local: null
listeners:
  0.0.0.0_80: null
  0.0.0.0_9080:
    bound: false
    chains:
      0.0.0.0_9080:
        http: {route_table: '9080'}
        match:
          application_protocols: [http/1.1, h2c]
          transport_protocol: raw_buffer
    default_chain:
      name: PassthroughFilterChain
      tcp:
        clusters:
        - [BlackHoleCluster, 1]
  10.0.0.3_5432:
    chains:
      outbound|5432||db.data.svc.cluster.local:
        tcp:
          clusters:
          - [outbound|5432||db.data.svc.cluster.local, 1]
    default_chain: null
  127.0.0.9_5432:
    chains:
      outbound|5432||db.data.svc.cluster.local:
        tcp:
          clusters:
          - [outbound|5432||db.data.svc.cluster.local, 1]
    direction: outbound
    host: 127.0.0.9
    port: 5432
  virtualOutbound:
    default_chain:
      name: virtualOutbound-catchall-tcp
      tcp:
        clusters:
        - [BlackHoleCluster, 1]
routes:
  '80': null
  '9080':
    block_all:
      domains: ['*']
      routes:
      - action: {status: 502, type: DirectResponse}
        match: {}
        name: block_all
    db.data.svc.cluster.local:9080: null
    reviews.shop.svc.cluster.local:9080:
      domains: [reviews.shop.svc.cluster.local, reviews.shop.svc.cluster.local., reviews, reviews.shop, reviews.shop.svc,
        10.0.0.1]
      routes:
      - action:
          clusters:
          - {cluster: outbound|9080||reviews.shop.svc.cluster.local}
          retry: {}
          type: Forward
        match: {}
        name: default
      service: reviews.shop.svc.cluster.local
  http_proxy:
    block_all:
      domains: ['*']
      routes:
      - action: {status: 502, type: DirectResponse}
        match: {}
        name: block_all
