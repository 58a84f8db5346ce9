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
  subsets:
  - {name: v1, labels: {version: v1}}
  - {name: v2, labels: {version: v2}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: reviews}
spec:
  hosts: [reviews]
  http:
  - name: jason
    match:
    - {name: by-header, headers: {End-User: {exact: jason}}}
    - {queryParams: {user: {prefix: jas}}, withoutHeaders: {x-canary: {exact: 'no'}, x-absent: {}}}
    route: [{destination: {host: reviews, subset: v2}}]
  - route:
    - {destination: {host: reviews, subset: v1}, weight: 90}
    - {destination: {host: reviews, subset: v2}, weight: 10}
    - {destination: {host: reviews, subset: v3}, weight: 0}
    timeout: 2.5s
    retries: {attempts: 3, perTryTimeout: 500ms, retryOn: 'connect-failure,503'}
----------------------------------------
{namespace: default}
----------------------------------------
clusters:
  outbound|9080|v1|reviews.default.svc.cluster.local:
    port: 9080
    rules: [DestinationRule default/reviews]
    service: reviews.default.svc.cluster.local
    service_name: reviews
    service_namespace: default
    subset: v1
    tls:
      mode: AUTO
      sni: outbound_.9080_.v1_.reviews.default.svc.cluster.local
      trust_domains: [cluster.local]
    version: v1
  outbound|9080|v3|reviews.default.svc.cluster.local: null
endpoints:
  outbound|9080|v1|reviews.default.svc.cluster.local:
  - host: 10.0.0.1
    identity: spiffe://cluster.local/ns/default/sa/bookinfo-reviews
    mtls: true
    peer: {app: reviews, canonical_revision: v1, canonical_service: reviews, namespace: default, principal: 'spiffe://cluster.local/ns/default/sa/bookinfo-reviews',
      version: v1, workload: reviews-v1}
    port: 9080
  outbound|9080|v2|reviews.default.svc.cluster.local:
  - host: 10.0.0.2
    peer: {app: reviews, canonical_revision: v2, canonical_service: reviews, namespace: default, version: v2, workload: reviews-v2}
    port: 9080
routes:
  '9080':
    reviews.default.svc.cluster.local:9080:
      domains: [reviews.default.svc.cluster.local, reviews.default.svc.cluster.local., reviews, reviews.default,
        reviews.default.svc]
      routes:
      - action:
          clusters:
          - {cluster: outbound|9080|v2|reviews.default.svc.cluster.local}
          retry: {}
          type: Forward
        match:
          headers:
          - match: {kind: exact, value: jason}
            name: end-user
        name: jason.by-header
        origin: {match: 0, resource: VirtualService default/reviews, rule: 0}
      - action:
          clusters:
          - {cluster: outbound|9080|v2|reviews.default.svc.cluster.local}
          retry: {}
          type: Forward
        match:
          headers:
          - invert: true
            match: {kind: present}
            name: x-absent
          - invert: true
            match: {kind: exact, value: 'no'}
            name: x-canary
            treat_missing_as_empty: true
          query:
          - match: {kind: prefix, value: jas}
            name: user
        name: jason
        origin: {match: 1, resource: VirtualService default/reviews, rule: 0}
      - action:
          clusters:
          - {cluster: outbound|9080|v1|reviews.default.svc.cluster.local, weight: 90}
          - {cluster: outbound|9080|v2|reviews.default.svc.cluster.local, weight: 10}
          missing:
          - [outbound|9080|v3|reviews.default.svc.cluster.local, 'reviews.default.svc.cluster.local exists, but
              no DestinationRule defines its subset v3, only the subsets v1 and v2: define the subset, or correct
              the destination']
          retry:
            attempts: 3
            'on': [connect-failure, retriable-status-codes]
            per_try_timeout: 0.5
            status_codes: [503]
          timeout: 2.5
          type: Forward
        match: {}
        name: ''
        origin: {resource: VirtualService default/reviews, rule: 1}
      service: reviews.default.svc.cluster.local
