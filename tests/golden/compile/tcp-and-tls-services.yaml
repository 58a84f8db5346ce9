apiVersion: v1
kind: Service
metadata: {name: db}
spec: {clusterIP: 10.9.0.1, ports: [{port: 3306, name: mysql}, {port: 80, name: web}]}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: ext}
spec:
  hosts: [api.example.com]
  ports: [{number: 443, name: https, protocol: HTTPS}]
  resolution: DNS
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: db}
spec:
  hosts: [db]
  tcp:
  - match: [{port: 3306}]
    route: [{destination: {host: db, subset: a, port: {number: 3306}}}]
----------------------------------------
{namespace: default}
----------------------------------------
clusters:
  outbound|3306||db.default.svc.cluster.local:
    addresses: [10.9.0.1]
    opaque: true
    port: 3306
    service: db.default.svc.cluster.local
    service_name: db
    service_namespace: default
    tls:
      mode: AUTO
      sni: outbound_.3306_._.db.default.svc.cluster.local
      trust_domains: [cluster.local]
  outbound|443||api.example.com: {discovery: dns, external: true, port: 443, service: api.example.com, service_name: api.example.com,
    service_namespace: default, tls_reason: the service is MESH_EXTERNAL}
endpoints:
  outbound|443||api.example.com:
  - {host: api.example.com, port: 443}
listeners:
  0.0.0.0_443:
    bound: false
    chains:
      outbound|443||api.example.com:
        match:
          server_names: [api.example.com]
        tcp:
          clusters:
          - [outbound|443||api.example.com, 1]
    default_chain:
      name: PassthroughFilterChain
      tcp:
        clusters:
        - [PassthroughCluster, 1]
    direction: outbound
    port: 443
  0.0.0.0_80: null
  10.9.0.1_3306:
    bound: false
    chains:
      outbound|3306||db.default.svc.cluster.local:
        tcp:
          clusters:
          - [outbound|3306|a|db.default.svc.cluster.local, 1]
          missing:
          - [outbound|3306|a|db.default.svc.cluster.local, 'db.default.svc.cluster.local exists, but no DestinationRule
              defines its subset a: define the subset, or correct the destination']
          origin: {resource: VirtualService default/db, rule: 0, section: tcp}
    direction: outbound
    host: 10.9.0.1
    port: 3306
  10.9.0.1_80:
    bound: false
    chains:
      db.default.svc.cluster.local:80-http:
        http: {route_table: 'db.default.svc.cluster.local:80'}
        match:
          application_protocols: [http/1.1, h2c]
          transport_protocol: raw_buffer
    default_chain:
      name: outbound|80||db.default.svc.cluster.local
      tcp:
        clusters:
        - [outbound|80||db.default.svc.cluster.local, 1]
    direction: outbound
    host: 10.9.0.1
    port: 80
routes:
  '443': null
  '80':
    db.default.svc.cluster.local:80:
      domains: [db.default.svc.cluster.local, db.default.svc.cluster.local., db, db.default, db.default.svc, 10.9.0.1]
      routes:
      - action:
          clusters:
          - {cluster: outbound|80||db.default.svc.cluster.local}
          retry: {}
          type: Forward
        match: {}
        name: default
      service: db.default.svc.cluster.local
  db.default.svc.cluster.local:80:
    db.default.svc.cluster.local:80:
      domains: ['*']
      routes:
      - action:
          clusters:
          - {cluster: outbound|80||db.default.svc.cluster.local}
          retry: {}
          type: Forward
        match: {}
        name: default
      service: db.default.svc.cluster.local
