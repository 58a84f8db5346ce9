# Valid resources of one team. mutations.py changes one value at a time.
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: own, namespace: team-a}
spec:
  selector: {istio: ingressgateway}
  servers:
  - {bind: 10.0.0.2, port: {number: 8081, name: http, protocol: HTTP}, hosts: [a.test]}
  - port: {number: 443, name: https, protocol: HTTPS}
    hosts: [./a.test]
    tls:
      mode: MUTUAL
      credentialName: a-tls
      subjectAltNames: [client.test]
      cipherSuites: [ECDHE-RSA-AES128-GCM-SHA256]
      ecdhCurves: [X25519]
      verifyCertificateHash: [df6ff72fe9116521268f6f2dd4966f51df479883fe7037b39f75916ac3049d1a]
      verifyCertificateSpki: [NvqYIYSbgK2vCJpQhObf77vv+bQWtc5ek5RIOwPiC9A=]
  - port: {number: 443, name: files, protocol: HTTPS}
    hosts: [files.a.test]
    tls: {mode: SIMPLE, serverCertificate: /missing/a.crt, privateKey: /missing/a.key}
  - {port: {number: 443, name: tls, protocol: TLS}, hosts: [tls.a.test], tls: {mode: PASSTHROUGH}}
  - {port: {number: 5432, name: tcp, protocol: TCP}, hosts: [a.test]}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: a, namespace: team-a}
spec:
  hosts: [a.test, tls.a.test]
  gateways: [istio-system/shared, own, mesh]
  http:
  - name: first
    match:
    - {uri: {regex: /a.*}, headers: {x-a: {prefix: a}}, queryParams: {q: {exact: a}}, statPrefix: a}
    - {uri: {prefix: /b}, withoutHeaders: {x-b: {regex: b}}, method: {exact: GET}, authority: {prefix: a}}
    rewrite: {authority: a.test, uriRegexRewrite: {match: (a), rewrite: /\1}}
    timeout: 1s
    retries: {attempts: 2, perTryTimeout: 1s, retryOn: 5xx, backoff: 1s}
    fault: {delay: {fixedDelay: 1s, percentage: {value: 1.0}}, abort: {httpStatus: 500, percentage: {value: 1.0}}}
    mirror: {host: a.test, port: {number: 80}}
    corsPolicy: {allowOrigins: [{regex: a}, {prefix: a}], allowMethods: [GET], exposeHeaders: [x-a], maxAge: 1s}
    headers: {request: {set: {x-a: a}, remove: [x-b]}, response: {add: {x-a: a}}}
    route:
    - {destination: {host: a.test, subset: v1, port: {number: 80}}, weight: 2147483647}
    - {destination: {host: a.test, port: {number: 80}}, weight: 10}
    - {destination: {host: dns.a.test}, weight: 10}
  - {match: [{uri: {exact: /c}}], redirect: {uri: /a, authority: a.test, scheme: https, port: 443, redirectCode: 302}}
  - {match: [{uri: {prefix: /d}}], rewrite: {uri: /e}, route: [{destination: {host: a}}]}
  - directResponse: {status: 200, body: {string: a}}
  tls:
  - match: [{sniHosts: [tls.a.test], destinationSubnets: [10.1.0.0/16]}]
    route: [{destination: {host: a.test, port: {number: 5432}}}]
  tcp:
  - {match: [{port: 5432}], route: [{destination: {host: a.test, port: {number: 5432}}, weight: 1}]}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: a, namespace: team-a}
spec:
  hosts: [a.test]
  addresses: [10.1.0.1]
  ports: [{number: 80, name: http, protocol: HTTP, targetPort: 8080}, {number: 5432, name: tcp, protocol: TCP}]
  resolution: STATIC
  subjectAltNames: [a.test]
  endpoints:
  - {address: 10.1.0.2, ports: {http: 81}, labels: {version: v1}, weight: 1, locality: a/b, network: a, serviceAccount: a}
  - {address: 10.1.0.3, weight: 2}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: dns, namespace: team-a}
spec:
  hosts: [dns.a.test]
  ports: [{number: 443, name: tls, protocol: TLS}]
  resolution: DNS
  endpoints: [{address: one.a.test, weight: 1}, {address: two.a.test, weight: 1}]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: a, namespace: team-a}
spec:
  host: a.test
  trafficPolicy:
    tls: {mode: SIMPLE, sni: a.test, caCertificates: /missing/ca.crt, subjectAltNames: [a.test]}
    loadBalancer: {consistentHash: {httpCookie: {name: a, path: /, ttl: 1s}, ringHash: {minimumRingSize: 16}}}
    connectionPool:
      tcp: {maxConnections: 1, connectTimeout: 1s, maxConnectionDuration: 1s, tcpKeepalive: {probes: 1, time: 1s}}
      http: {http2MaxRequests: 1, maxRetries: 1, idleTimeout: 1s, maxConcurrentStreams: 1, h2UpgradePolicy: UPGRADE}
    outlierDetection: {consecutive5xxErrors: 1, interval: 1s, baseEjectionTime: 1s, maxEjectionPercent: 1}
  subsets:
  - name: v1
    labels: {version: v1}
    trafficPolicy: {loadBalancer: {simple: ROUND_ROBIN, warmup: {duration: 1s, minimumPercent: 1.0, aggression: 1.0}}}
  - {name: v2, trafficPolicy: {loadBalancer: {consistentHash: {httpHeaderName: x-a, maglev: {tableSize: 7}}}}}
---
apiVersion: v1
kind: Service
metadata: {name: a, namespace: team-a}
spec: {clusterIP: 10.1.0.9, selector: {app: a}, ports: [{name: http, port: 80, targetPort: 8080, appProtocol: http}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: a, namespace: team-a}
spec:
  parentRefs: [{group: "", kind: Service, name: a}]
  rules:
  - matches: [{path: {type: PathPrefix, value: /a}, headers: [{name: x-a, value: a}]}]
    filters:
    - {type: URLRewrite, urlRewrite: {hostname: a.test, path: {type: ReplacePrefixMatch, replacePrefixMatch: /b}}}
    - {type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: x-a, value: a}], remove: [x-b]}}
    timeouts: {request: 1s}
    sessionPersistence: {sessionName: a}
    backendRefs: [{name: a, port: 80, weight: 1}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: a, namespace: team-a, annotations: {kubernetes.io/ingress.class: istio}}
spec:
  tls: [{hosts: [ingress.a.test], secretName: a-tls}]
  rules:
  - host: ingress.a.test
    http: {paths: [{path: /a, pathType: Prefix, backend: {service: {name: a, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: nginx
  namespace: team-a
  annotations:
    kubernetes.io/ingress.class: nginx
    nginx.ingress.kubernetes.io/rewrite-target: /$1
    nginx.ingress.kubernetes.io/upstream-vhost: a.test
    nginx.ingress.kubernetes.io/server-alias: alias.a.test
    nginx.ingress.kubernetes.io/whitelist-source-range: 10.0.0.0/8
    nginx.ingress.kubernetes.io/auth-url: http://a.team-a.svc.cluster.local/auth
    nginx.ingress.kubernetes.io/limit-rps: "10"
    nginx.ingress.kubernetes.io/proxy-body-size: 1m
    nginx.ingress.kubernetes.io/upstream-hash-by: $request_uri
    nginx.ingress.kubernetes.io/configuration-snippet: 'more_set_headers "x-a: a";'
spec:
  rules:
  - host: nginx.a.test
    http: {paths: [{path: /(.*), pathType: ImplementationSpecific, backend: {service: {name: a, port: {number: 80}}}}]}
---
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata: {name: lua, namespace: istio-system}
spec:
  configPatches:
  - applyTo: HTTP_FILTER
    match: {context: GATEWAY, listener: {portNumber: 443}}
    patch:
      operation: INSERT_FIRST
      value:
        name: envoy.filters.http.lua
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua
          inlineCode: function envoy_on_request(handle) handle:headers():add("x-a", "a") end
