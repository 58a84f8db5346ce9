# Without an address, bytes are told apart by the workloads' own; an ExternalName is another name of what is known.
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {clusterIP: None, selector: {app: db}, ports: [{port: 5432, name: tcp}, {port: 80, name: http}, {port: 443, name: tls}]}
---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: db-0}
spec: {address: 10.1.0.1, labels: {app: db}}
---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: db-1}
spec: {address: 10.1.0.2, labels: {app: db}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {ports: [{port: 80, name: http}]}
---
apiVersion: v1
kind: Service
metadata: {name: alias}
spec: {type: ExternalName, externalName: web.default.svc.cluster.local, ports: [{port: 80, name: http}]}
---
apiVersion: v1
kind: Service
metadata: {name: outside}
spec: {type: ExternalName, externalName: www.example.com, ports: [{port: 80, name: http}]}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec: {hosts: [shop.example.com], http: [{route: [{destination: {host: alias, port: {number: 80}}}]}]}
----------------------------------------
{namespace: default, address: 10.1.0.2}
----------------------------------------
clusters: {outbound|80||alias.default.svc.cluster.local: null, outbound|80||outside.default.svc.cluster.local: null}
endpoints:
  outbound|5432||db.default.svc.cluster.local:
  - host: 10.1.0.1
    hostname: db-0
    peer: {app: db, canonical_revision: latest, canonical_service: db, namespace: default, workload: db-0}
    port: 5432
  - host: 10.1.0.2
    hostname: db-1
    peer: {app: db, canonical_revision: latest, canonical_service: db, namespace: default, workload: db-1}
    port: 5432
  outbound|80||outside.default.svc.cluster.local: null
listeners:
  0.0.0.0_443: null
  10.1.0.1_443:
    bound: false
    chains:
      outbound|443||db.default.svc.cluster.local:
        tcp:
          clusters:
          - [outbound|443||db.default.svc.cluster.local, 1]
    direction: outbound
    host: 10.1.0.1
    port: 443
  10.1.0.1_5432:
    chains:
      outbound|5432||db.default.svc.cluster.local:
        tcp:
          clusters:
          - [outbound|5432||db.default.svc.cluster.local, 1]
    default_chain: null
    host: 10.1.0.1
  10.1.0.2_5432: null
routes:
  '80':
    alias.default.svc.cluster.local:80: null
    db.default.svc.cluster.local:80:
      domains: [db.default.svc.cluster.local, db.default.svc.cluster.local., db, db.default, db.default.svc, '*.db.default.svc.cluster.local',
        '*.db.default.svc.cluster.local.', '*.db', '*.db.default', '*.db.default.svc', 10.1.0.1, 10.1.0.2]
      routes:
      - action:
          clusters:
          - {cluster: outbound|80||db.default.svc.cluster.local}
          retry: {}
          type: Forward
        match: {}
        name: default
      service: db.default.svc.cluster.local
    shop.example.com:80:
      domains: [shop.example.com]
      routes:
      - action:
          clusters:
          - {cluster: outbound|80||web.default.svc.cluster.local}
          retry: {}
          type: Forward
        match: {}
        name: ''
        origin: {resource: VirtualService default/shop, rule: 0}
    web.default.svc.cluster.local:80:
      domains: [web.default.svc.cluster.local, web.default.svc.cluster.local., web, web.default, web.default.svc,
        alias.default.svc.cluster.local, alias.default.svc.cluster.local., alias, alias.default, alias.default.svc]
      routes:
      - action:
          clusters:
          - {cluster: outbound|80||web.default.svc.cluster.local}
          retry: {}
          type: Forward
        match: {}
        name: default
      service: web.default.svc.cluster.local
