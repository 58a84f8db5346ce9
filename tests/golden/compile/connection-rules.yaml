# tcp and tls rules of VirtualServices: weights, subnets, whose they are, which comes first.
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {clusterIP: 10.0.0.1, ports: [{port: 5432, name: tcp}, {port: 9443, name: tls}]}
---
apiVersion: v1
kind: Service
metadata: {name: spare}
spec: {ports: [{port: 6000, name: tcp}]}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: a-first}
spec:
  hosts: [db]
  tcp:
  - match: [{port: 5432, destinationSubnets: [192.168.0.0/24, 10.2.0.0/16]}]
    route: [{destination: {host: spare}}]
  - match: [{port: 5432, sourceLabels: {app: other}}]
    route: [{destination: {host: never}}]
  - match: [{port: 5432, sourceNamespace: elsewhere}]
    route: [{destination: {host: never}}]
  - match: [{port: 5432, gateways: [edge]}]
    route: [{destination: {host: never}}]
  tls:
  - match: [{port: 9443, sniHosts: [db.example.com, alt.example.com]}]
    route: [{destination: {host: db, subset: v1}, weight: 20}, {destination: {host: db, subset: v2}, weight: 80}, {destination: {host: gone}, weight: 0}]
  - match: [{port: 9443, sniHosts: [alt.example.com, db.example.com], sourceLabels: {app: web}}]
    route: [{destination: {host: never}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: b-second}
spec:
  hosts: ["*.default.svc.cluster.local"]
  tcp:
  - route: [{destination: {host: db, port: {number: 5432}}, weight: 1}, {destination: {host: spare}, weight: 3}]
----------------------------------------
{namespace: default, labels: {app: web}}
----------------------------------------
listeners:
  0.0.0.0_6000: null
  spare.default.svc.cluster.local:6000:
    chains:
      outbound|6000||spare.default.svc.cluster.local:
        tcp:
          clusters:
          - [outbound|5432||db.default.svc.cluster.local, 1]
          - [outbound|6000||spare.default.svc.cluster.local, 3]
          origin: {resource: VirtualService default/b-second, rule: 0, section: tcp}
    default_chain: null
  10.0.0.1_5432:
    chains:
      outbound|5432||db.default.svc.cluster.local-tcp-0:
        match:
          prefix_ranges: [10.2.0.0/16, 192.168.0.0/24]
        tcp:
          clusters:
          - [outbound|6000||spare.default.svc.cluster.local, 1]
          origin: {resource: VirtualService default/a-first, rule: 0, section: tcp}
    default_chain:
      name: outbound|5432||db.default.svc.cluster.local
      tcp:
        clusters:
        - [outbound|5432||db.default.svc.cluster.local, 1]
        - [outbound|6000||spare.default.svc.cluster.local, 3]
        origin: {resource: VirtualService default/b-second, rule: 0, section: tcp}
  10.0.0.1_9443:
    chains:
      outbound|9443||db.default.svc.cluster.local-tls-0:
        match:
          server_names: [alt.example.com, db.example.com]
        tcp:
          clusters:
          - [outbound|9443|v1|db.default.svc.cluster.local, 20]
          - [outbound|9443|v2|db.default.svc.cluster.local, 80]
          missing:
          - [outbound|9443|v1|db.default.svc.cluster.local, 'db.default.svc.cluster.local exists, but no DestinationRule
              defines its subset v1: define the subset, or correct the destination']
          - [outbound|9443|v2|db.default.svc.cluster.local, 'db.default.svc.cluster.local exists, but no DestinationRule
              defines its subset v2: define the subset, or correct the destination']
          origin: {match: 0, resource: VirtualService default/a-first, rule: 0, section: tls}
      outbound|9443||db.default.svc.cluster.local-tls-1: null
    default_chain:
      name: PassthroughFilterChain
      tcp:
        clusters:
        - [PassthroughCluster, 1]
