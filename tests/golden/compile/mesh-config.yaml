# What MeshConfig says of outbound calls; a DestinationRule may say otherwise.
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data:
  mesh: |
    outboundTrafficPolicy: {mode: REGISTRY_ONLY}
    enableAutoMtls: false
    connectTimeout: 3s
    h2UpgradePolicy: UPGRADE
    proxyHttpPort: 15007
    protocolDetectionTimeout: 2s
    pathNormalization: {normalization: MERGE_SLASHES}
    defaultHttpRetryPolicy: {attempts: 5, retryOn: "503", backoff: 1s}
    defaultTrafficPolicy: {connectionPool: {http: {maxRetries: 9}}}
    trustDomainAliases: [old.example.org]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {ports: [{port: 80, name: http}, {port: 90, name: tcp}]}
---
apiVersion: v1
kind: Service
metadata: {name: own}
spec: {ports: [{port: 80, name: http}]}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: own}
spec:
  host: own
  trafficPolicy:
    tls: {mode: ISTIO_MUTUAL}
    loadBalancer: {consistentHash: {useSourceIp: true}}
    connectionPool: {tcp: {connectTimeout: 1s}, http: {h2UpgradePolicy: DO_NOT_UPGRADE}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: own}
spec:
  hosts: [own]
  http:
  - match: [{uri: {prefix: /once}}]
    retries: {attempts: 0}
    route: [{destination: {host: own}}]
  - match: [{uri: {prefix: /often}}]
    retries: {attempts: 1, perTryTimeout: 2s, retryRemoteLocalities: true}
    route: [{destination: {host: own}}]
  - route: [{destination: {host: own}}]
----------------------------------------
{namespace: default}
----------------------------------------
clusters:
  outbound|80||own.default.svc.cluster.local:
    hashing: {source: true}
    limits: {connect_timeout: 1.0}
    port: 80
    rules: [DestinationRule default/own]
    service: own.default.svc.cluster.local
    service_name: own
    service_namespace: default
    tls:
      mode: ISTIO_MUTUAL
      sni: outbound_.80_._.own.default.svc.cluster.local
      trust_domains: [cluster.local, old.example.org]
    tls_reason: DestinationRule default/own says ISTIO_MUTUAL
  outbound|80||web.default.svc.cluster.local:
    http2: true
    is_upgraded: true
    limits: {connect_timeout: 3.0, max_retries: 9}
    port: 80
    service: web.default.svc.cluster.local
    service_name: web
    service_namespace: default
    tls_reason: 'automatic mTLS is disabled in the mesh''s configuration (enableAutoMtls: false)'
  outbound|90||web.default.svc.cluster.local:
    limits: {connect_timeout: 3.0, max_retries: 9}
    opaque: true
    port: 90
    service: web.default.svc.cluster.local
    service_name: web
    service_namespace: default
    tls_reason: 'automatic mTLS is disabled in the mesh''s configuration (enableAutoMtls: false)'
listeners:
  0.0.0.0_80:
    bound: false
    chains:
      0.0.0.0_80:
        http: {path_normalization: MERGE_SLASHES, route_table: '80'}
        match:
          application_protocols: [http/1.1, h2c]
          transport_protocol: raw_buffer
    default_chain:
      name: PassthroughFilterChain
      tcp:
        clusters:
        - [BlackHoleCluster, 1]
    detection_timeout: 2.0
    direction: outbound
    port: 80
  127.0.0.1_15007:
    chains:
      127.0.0.1_15007:
        http: {path_normalization: MERGE_SLASHES, route_by_port: true, route_table: http_proxy}
    direction: outbound
    host: 127.0.0.1
    port: 15007
routes:
  '80':
    block_all:
      domains: ['*']
      routes:
      - action: {status: 502, type: DirectResponse}
        match: {}
        name: block_all
    own.default.svc.cluster.local:80:
      domains: [own.default.svc.cluster.local, own.default.svc.cluster.local., own, own.default, own.default.svc]
      routes:
      - action:
          clusters:
          - {cluster: outbound|80||own.default.svc.cluster.local}
          type: Forward
        match:
          path: {kind: prefix, value: /once}
        name: ''
        origin: {match: 0, resource: VirtualService default/own, rule: 0}
      - action:
          clusters:
          - {cluster: outbound|80||own.default.svc.cluster.local}
          retry: {attempts: 1, ignore_previous_hosts: false, per_try_timeout: 2.0, remote_localities: true}
          type: Forward
        match:
          path: {kind: prefix, value: /often}
        name: ''
        origin: {match: 0, resource: VirtualService default/own, rule: 1}
      - action:
          clusters:
          - {cluster: outbound|80||own.default.svc.cluster.local}
          retry:
            attempts: 5
            base_interval: 1.0
            ignore_previous_hosts: false
            max_interval: 10.0
            'on': [retriable-status-codes]
            status_codes: [503]
          type: Forward
        match: {}
        name: ''
        origin: {resource: VirtualService default/own, rule: 2}
      service: own.default.svc.cluster.local
    web.default.svc.cluster.local:80:
      domains: [web.default.svc.cluster.local, web.default.svc.cluster.local., web, web.default, web.default.svc]
      routes:
      - action:
          clusters:
          - {cluster: outbound|80||web.default.svc.cluster.local}
          retry:
            attempts: 5
            base_interval: 1.0
            max_interval: 10.0
            'on': [retriable-status-codes]
            status_codes: [503]
          type: Forward
        match: {}
        name: default
      service: web.default.svc.cluster.local
