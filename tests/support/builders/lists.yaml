# The data of lists.py. $n, $int, $small, $status, $ip and $hex differ in each item.

# The resources around each grown one.
services:
- apiVersion: v1
  kind: Service
  metadata: {name: web}
  spec: {clusterIP: 10.96.0.1, selector: {app: web}, ports: [{name: http, port: 80}, {name: tcp, port: 5432}, {name: tls, port: 443}]}
- {apiVersion: networking.istio.io/v1, kind: WorkloadEntry, metadata: {name: web-0}, spec: {address: 10.0.0.2, labels: {app: web}}}
gateways:
- apiVersion: networking.istio.io/v1
  kind: Gateway
  metadata: {name: edge}
  spec:
    selector: {istio: ingressgateway}
    servers:
    - {port: {number: 80, name: http, protocol: HTTP}, hosts: ["*"]}
    - {port: {number: 5432, name: tcp, protocol: TCP}, hosts: ["*"]}
    - {port: {number: 7443, name: tls, protocol: TLS}, hosts: ["*"], tls: {mode: PASSTHROUGH}}
- apiVersion: networking.istio.io/v1
  kind: VirtualService
  metadata: {name: site}
  spec: {hosts: [site.test], gateways: [edge], http: [{route: [{destination: &web {host: web, port: {number: 80}}}]}]}
api_gateways:
- {apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: meshd}, spec: {controllerName: meshd.dev/gateway-controller}}
- apiVersion: gateway.networking.k8s.io/v1
  kind: Gateway
  metadata: {name: api}
  spec:
    gatewayClassName: meshd
    allowedListeners: {namespaces: {from: All}}
    listeners:
    - {name: http, port: 8080, protocol: HTTP}
    - {name: tls, port: 8443, protocol: TLS, tls: {mode: Passthrough}}
    - {name: tcp, port: 8432, protocol: TCP}
- apiVersion: gateway.networking.k8s.io/v1
  kind: HTTPRoute
  metadata: {name: site}
  spec: {parentRefs: [{name: grown}, {kind: ListenerSet, name: grown}], rules: [{backendRefs: [{name: web, port: 80}]}]}

# An item with one of these words and $n gets the resource that it names. The proxies get each label$n.
named:
  svc: {apiVersion: v1, kind: Service, metadata: {name: svc$n}, spec: {clusterIP: 10.97.$ip, ports: [{name: http, port: 80}]}}
  gw:
    apiVersion: networking.istio.io/v1
    kind: Gateway
    metadata: {name: gw$n}
    spec: {selector: {istio: ingressgateway}, servers: [{port: {number: 81, name: http, protocol: HTTP}, hosts: [g$n.test]}]}
  api:
    apiVersion: gateway.networking.k8s.io/v1
    kind: Gateway
    metadata: {name: api$n}
    spec: {gatewayClassName: meshd, listeners: [{name: http, port: 84, protocol: HTTP, hostname: "*.test"}]}
  ns: {apiVersion: v1, kind: Namespace, metadata: {name: ns$n}}
  check: {apiVersion: config.istio.io/v1alpha2, kind: checknothing, metadata: {name: check$n}, spec: {}}
  deny: {apiVersion: config.istio.io/v1alpha2, kind: denier, metadata: {name: deny$n}, spec: {status: {code: 7}}}

# The same, but the item gets an item in the list of one resource.
named_items:
  sub: {kind: DestinationRule, list: subsets, item: {name: sub$n, labels: {app: web}}, spec: {host: web}}
  public: {kind: AuthorizationPolicy, list: rules, item: {to: [{operation: {paths: [/open$n]}}]}, spec: {}}

# Without these, a resource of the kind has no effect on a proxy.
users:
  MeshConfig:
  - {apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: user}, spec: {action: CUSTOM, provider: {name: p0}, rules: [{}]}}
  - apiVersion: telemetry.istio.io/v1
    kind: Telemetry
    metadata: {name: user}
    spec: {tracing: [{providers: [{name: p0}]}], accessLogging: [{providers: [{name: p0}]}]}
  listchecker:
  - {apiVersion: config.istio.io/v1alpha2, kind: listentry, metadata: {name: user}, spec: {value: request.path}}
  - apiVersion: config.istio.io/v1alpha2
    kind: rule
    metadata: {name: user}
    spec: {actions: [{handler: grown.listchecker, instances: [user.listentry]}]}
  memquota:
  - {apiVersion: config.istio.io/v1alpha2, kind: quota, metadata: {name: q0}, spec: {dimensions: {x0: request.path}}}
  - {apiVersion: config.istio.io/v1alpha2, kind: rule, metadata: {name: user}, spec: {actions: [{handler: grown.memquota, instances: [q0.quota]}]}}
  prometheus:
  - {apiVersion: config.istio.io/v1alpha2, kind: metric, metadata: {name: m0}, spec: {value: "1", dimensions: {x0: request.path}}}
  - {apiVersion: config.istio.io/v1alpha2, kind: rule, metadata: {name: user}, spec: {actions: [{handler: grown.prometheus, instances: [m0.metric]}]}}

metadata:
  EndpointSlice: {labels: {kubernetes.io/service-name: web}}
  Endpoints: {name: web}

# A value for each field whose dotted name ends with the key. The longest key wins.
examples:
  VirtualService: {hosts: [web.default.svc.cluster.local], gateways: [mesh, edge], http: [{route: [{destination: *web}]}]}
  VirtualService.hosts: [h$n.test]
  VirtualService.http: [{name: r$n, match: [{uri: {prefix: /p$n/}}], route: [{destination: {host: svc$n}, weight: 1}]}]
  VirtualService.tls: [{match: [{port: 443, sniHosts: [h$n.test]}], route: [{destination: *web}]}]
  VirtualService.tcp: [{match: [{port: $int}], route: [{destination: *web}]}]
  http.match: [{uri: {prefix: /p$n/}}]
  httpGet.httpHeaders: [{name: x$n, value: a}]
  MeshConfig.caCertificates: [{spiffeBundleUrl: "https://h$n.test/bundle"}]
  tls.match: [{sniHosts: [h$n.test]}]
  tcp.match: [{port: $int}]
  route: [{destination: {host: svc$n}, weight: 1}]
  mirrors: [{destination: {host: svc$n}}]
  gateways: [gw$n]
  exportTo: [ns$n]
  sniHosts: [h$n.test]
  destinationSubnets: [10.1.$ip/32]
  match.headers: &matches {x$n: {exact: a}}
  withoutHeaders: *matches
  match.queryParams: *matches
  corsPolicy.allowOrigins: [{exact: "https://h$n.test"}]
  corsPolicy.allowMethods: [GET]
  corsPolicy: {allowOrigins: [{exact: "https://a.test"}]}
  labels: &labels {label$n: a}
  matchLabels: *labels
  sourceLabels: *labels
  matchExpressions: [{key: label$n, operator: In, values: [v$n]}]
  hosts: [h$n.test]
  hostnames: [h$n.test]

  DestinationRule: {host: web}
  subsets: [{name: v$n, labels: {version: v$n}}]
  portLevelSettings: [{port: {number: $int}, connectionPool: {tcp: {maxConnections: 5}}}]
  trafficPolicy: {outlierDetection: {consecutive5xxErrors: 1}}
  trafficPolicy.tls: &origin {mode: SIMPLE}
  portLevelSettings.tls: *origin
  distribute: [{from: r$n/*, to: {r$n/*: 100}}]
  failover: [{from: r$n, to: s$n}]
  outlierDetectionHttpErrorCodes: [$status]

  Gateway: {selector: {istio: ingressgateway}, servers: &servers [{port: {number: 82, name: p$n, protocol: HTTP}, hosts: [h$n.test]}]}
  Gateway.selector: *labels
  servers.tls: &mutual {mode: MUTUAL, serverCertificate: /a.crt, privateKey: /a.key, caCertificates: /ca.crt}
  ingress.tls: *mutual
  tlsCertificates: [{serverCertificate: /a$n.crt, privateKey: /a$n.key, caCertificates: /ca.crt}]
  verifyCertificateHash: [$hex]
  verifyCertificateSpki: [NvqYIYSbgK2vCJpQhObf77vv+bQWtc5ek5RIOwPiC9A=]
  cipherSuites: [ECDHE-RSA-AES128-GCM-SHA256]
  ecdhCurves: [X25519]
  alpnProtocols: [h2]

  ServiceEntry: {hosts: [h$n.test], resolution: STATIC, ports: [{number: $int, name: p$n, protocol: HTTP}], endpoints: [{address: 10.1.$ip}]}
  endpoints.ports: {p$n: $int}
  ServiceEntry.addresses: [10.2.$ip]
  WorkloadEntry: {address: 10.0.0.3, labels: {app: web, label$n: a}}
  Sidecar: {workloadSelector: {labels: {label$n: a}}, egress: [{hosts: ["*/*"]}]}
  Sidecar.ingress: [{port: {number: $int, name: p$n, protocol: HTTP}, defaultEndpoint: "127.0.0.1:$int"}]
  Sidecar.egress: [{port: {number: $int, name: p$n, protocol: HTTP}, hosts: [./svc$n.default.svc.cluster.local]}]
  egress.hosts: [./svc$n.default.svc.cluster.local]

  PeerAuthentication: {selector: {matchLabels: *labels}, mtls: {mode: STRICT}}
  portLevelMtls: {$int: {mode: DISABLE}}
  targetRefs: [{group: "", kind: Service, name: svc$n}]
  RequestAuthentication: {jwtRules: [{issuer: i$n, jwksUri: "https://keys.test/$n"}]}
  AuthorizationPolicy: {rules: [{to: [{operation: {paths: [/p$n]}}]}]}
  from: [{source: {principals: [cluster.local/ns/default/sa/a$n]}}]
  to: [{operation: {paths: [/p$n]}}]
  when: [{key: "request.headers[x$n]", values: [v$n]}]
  principals: &principals [cluster.local/ns/default/sa/a$n]
  notPrincipals: *principals
  requestPrincipals: [issuer/a$n]
  notRequestPrincipals: [issuer/a$n]
  source.namespaces: [ns$n]
  notNamespaces: [ns$n]
  serviceAccounts: [default/a$n]
  notServiceAccounts: [default/a$n]
  ipBlocks: &blocks [10.1.$ip]
  notIpBlocks: *blocks
  remoteIpBlocks: *blocks
  notRemoteIpBlocks: *blocks
  notHosts: [h$n.test]
  operation.ports: [0$int]
  notPorts: [0$int]
  methods: [M$n]
  notMethods: [M$n]
  paths: [/p$n]
  notPaths: [/p$n]

  Telemetry: {accessLogging: [{providers: [{name: envoy}]}]}
  Telemetry.metrics: [{providers: [{name: prometheus}], overrides: [{tagOverrides: {x$n: {value: request.host}}}]}]
  customTags: {x$n: {literal: {value: a}}}

  ApiGateway: {gatewayClassName: meshd, listeners: &listeners [{name: l$n, port: 83, protocol: HTTP, hostname: h$n.test}]}
  ListenerSet: {parentRef: {name: api}, listeners: *listeners}
  listeners.tls: {certificateRefs: [{name: s$n}]}
  namespaces: {from: Selector}
  kinds: [{kind: HTTPRoute}]
  ApiGateway.addresses: [{value: 10.2.$ip}]
  frontend: {default: {}}
  caCertificateRefs: [{group: "", kind: ConfigMap, name: c$n}]
  perPort: [{port: $int, tls: {}}]
  parentRefs: [{name: api$n}]
  backendRefs: &backends [{name: svc$n, port: 80}]
  HTTPRoute: {parentRefs: [{name: api}], hostnames: [h$n.test], rules: [{matches: [{path: {value: /p$n}}], backendRefs: *backends}]}
  GRPCRoute: {parentRefs: [{name: api}], hostnames: [h$n.test], rules: [{matches: [{method: {service: s$n}}], backendRefs: *backends}]}
  TLSRoute: {parentRefs: [{name: api}], hostnames: [h$n.test], rules: [{backendRefs: *backends}]}
  TCPRoute: {parentRefs: [{name: api}], rules: [{backendRefs: *backends}]}
  filters: [{type: RequestMirror, requestMirror: {backendRef: {name: svc$n, port: 80}}}]
  listeners.filters: {x$n: a}
  cors.allowMethods: [GET]
  cors.allowOrigins: ["https://h$n.test"]
  externalAuth: {protocol: HTTP, backendRef: {name: web, port: 80}}
  codes: [$status]
  ReferenceGrant.from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: ns$n}]
  ReferenceGrant.to: [{group: "", kind: Service, name: svc$n}]
  BackendTLSPolicy: {targetRefs: [{group: "", kind: Service, name: svc$n}], validation: {hostname: h$n.test, wellKnownCACertificates: System}}
  validation.subjectAltNames: [{type: Hostname, hostname: h$n.test}]

  rule: {actions: [{handler: deny$n.denier, instances: [check$n.checknothing]}]}
  requestHeaderOperations: &operations [{name: x$n, values: ['"v$n"']}]
  responseHeaderOperations: *operations
  memquota.quotas: [{name: q$n.quota.default, maxAmount: 5, validDuration: 1s}]
  redisquota: {redisServerUrl: "127.0.0.1:6379", quotas: [{name: q$n.quota.default, maxAmount: 5, validDuration: 1s}]}
  quotas.overrides: [{dimensions: {x$n: a}, maxAmount: 5}]
  dimensions: &expressions {x$n: request.path}
  variables: *expressions
  QuotaSpec.rules: [{quotas: [{quota: q$n, charge: 1}]}]
  QuotaSpec.rules.match: [{clause: {request.path: {exact: /p$n}}}]
  clause: {"x$n": {exact: a}}
  QuotaSpecBinding: {quotaSpecs: [{name: q$n}], services: [{name: svc$n}]}
  prometheus.metrics: [{name: m$n, instanceName: m$n.metric.default, kind: DISTRIBUTION, buckets: {explicitBuckets: {bounds: [$int]}}}]
  severityLevels: {x$n: INFO}
  metric: {value: "1"}

  RateLimit: {limits: [{requests: 5, per: second, to: [{operation: {paths: [/p$n]}}]}]}
  RateLimit.service: {host: web, port: 80, domain: a, descriptors: [{entries: [{key: k$n, value: v}]}]}
  by: ["request.headers[x$n]"]
  Adapter: {file: a.py}
  AccessList: {action: DENY, entries: [10.1.$ip]}
  Password: {users: ["u$n:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g="]}
  HeaderPolicy: {rules: [{match: [{uri: {prefix: /p$n/}}], headers: {response: {set: {x$n: a}}}}]}
  contentTypes: [text/x$n]
  statuses: [$status]
  Quota: {amount: 5, per: day}
  EgressPolicy: {host: a.test, serviceAccounts: [a$n]}
  WorkloadIdentity: {serviceAccount: a, nodes: [n$n], selectors: {users: [u$n]}}
  sha256: [$hex]
  systemdUnits: [u$n.service]
  Rollout: {service: web}
  steps: [$small]

  Service: {selector: {app: web, label$n: a}, ports: [{name: http-$n, port: $int}]}
  clusterIPs: [10.2.$ip]
  externalIPs: [10.2.$ip]
  Endpoints.subsets: [{addresses: [{ip: 10.1.$ip}], ports: [{name: http, port: 80}]}]
  subsets.ports: [{name: p$n, port: $int}]
  notReadyAddresses: [{ip: 10.2.$ip}]
  EndpointSlice: {addressType: IPv4, endpoints: [{addresses: [10.1.$ip]}], ports: [{name: p$n, port: $int}]}
  Secret.data: {x$n: YQ==}

  extensionProviders: [{name: p$n, envoyExtAuthzHttp: &provider {service: web.default.svc.cluster.local, port: 80}}]
  zipkin: *provider
  opencensus: *provider
  opentelemetry: *provider
  envoyHttpAls: *provider
  envoyTcpAls: *provider
  envoyOtelAls: *provider
  logFormat.labels: {x$n: "%REQ(x$n)%"}
  trustDomainAliases: [d$n.test]

# What such a field needs in the same object. null removes a field.
beside:
  VirtualService.tls: {hosts: ["*.test"]}
  servers.tls: {port: {number: 443, name: https, protocol: HTTPS}}
  ingress.tls: {port: {number: 443, name: https, protocol: HTTPS}}
  credentialNames: {serverCertificate: null, privateKey: null, caCertificates: null}
  tlsCertificates: {serverCertificate: null, privateKey: null}
  ServiceEntry.workloadSelector: {endpoints: null}
  listeners.tls: {protocol: HTTPS}
  requestHeaderModifier: {type: RequestHeaderModifier, requestMirror: null}
  responseHeaderModifier: {type: ResponseHeaderModifier, requestMirror: null}
  cors: {type: CORS, requestMirror: null}
  externalAuth: {type: ExternalAuth, requestMirror: null}
  externalAuth.grpc: {protocol: GRPC}
  BackendTLSPolicy.validation.caCertificateRefs: {wellKnownCACertificates: null}
  RateLimit.service: {limits: null}
  zipkin: &only_provider {envoyExtAuthzHttp: null}
  opentelemetry: *only_provider
  envoyFileAccessLog: *only_provider
  envoyHttpAls: *only_provider
  envoyTcpAls: *only_provider
  envoyOtelAls: *only_provider
  source.serviceAccounts: {principals: null}
  source.notServiceAccounts: {principals: null}

# Each of these values gets a copy of the resource's other lists.
multiplying: {hosts: true, hostnames: true, portLevelMtls: true}

# These are invalid with several items, so only reading them is measured.
single:
  listeners.filters: unsupported
  ingress.tls.credentialNames: unsupported
  ingress.tls.subjectAltNames: unsupported
  ingress.tls.tlsCertificates: unsupported
  meshMTLS.ecdhCurves: unsupported
  TLSRoute.rules: only one is allowed
  TCPRoute.rules: only one is allowed
  algorithms: there are only two
  ServiceEntry.endpoints.ports: each needs a port of the entry, and there are at most 128
  distribute.to: the weights are whole percentages

# Kinds and fields without a class. Each list grows, and each map with a variable in its key.
plain:
  VirtualService-subsets:
    spec: {hosts: [h$n.test], http: [{match: [{uri: {exact: /p$n}}], route: [{destination: {host: web, subset: sub$n}, weight: 1}]}]}
  VirtualService-rewrite:
    spec: {hosts: [h$n.test], http: [{match: [{uri: {prefix: /p$n/}}], rewrite: {uri: /}, route: [{destination: *web, weight: 1}]}]}
  VirtualService-wildcards:
    spec: {hosts: ["*.h$n.test"], gateways: [edge], http: [{match: [{uri: {regex: /p$n/.*}}], route: [{destination: *web, weight: 1}]}]}
  AuthorizationPolicy-public: {spec: {rules: [{to: [{operation: {paths: [/not-public$n]}}], from: [{source: {namespaces: [a$n]}}]}]}}
  Service-metadata: {metadata: {name: grown, labels: {x$n: a}, annotations: {x$n: a}}, spec: {}}
  Ingress: &ingress
    metadata: {name: grown, annotations: {kubernetes.io/ingress.class: istio}}
    spec:
      tls: [{hosts: [h$n.test], secretName: s$n}]
      rules:
      - host: h$n.test
        http: {paths: [{path: /p$n, pathType: Prefix, backend: {service: {name: svc$n, port: {number: 80}}}}]}
  Ingress-nginx:
    <<: *ingress
    metadata: {name: grown, annotations: {kubernetes.io/ingress.class: nginx, nginx.ingress.kubernetes.io/limit-rps: "5"}}
  Pod: &pod
    metadata: {name: grown, labels: {app: web, x$n: a}, annotations: {x$n: a}}
    spec: {containers: [{name: c$n, image: a, ports: [{name: p$n, containerPort: $int}], env: [{name: E$n, value: a}]}]}
  Deployment: {spec: {selector: {matchLabels: *labels}, template: *pod}}
  EnvoyFilter:
    spec:
      workloadSelector: {labels: *labels}
      configPatches:
      - applyTo: VIRTUAL_HOST
        patch: {operation: MERGE, value: {response_headers_to_add: [{header: {key: x$n, value: a}}], request_headers_to_remove: [y$n]}}
  WasmPlugin:
    spec: {url: "file:///a.wasm", failStrategy: FAIL_OPEN, match: [{ports: [{number: $int}]}], pluginConfig: {x$n: a}, vmConfig: {env: [{name: E$n, value: a}]}}
  TrafficExtension: {spec: {wasm: {url: "file:///a.wasm", failStrategy: FAIL_OPEN}, match: [{ports: [{number: $int}]}]}}
  handler: {spec: {compiledAdapter: listchecker, params: {overrides: [x$n]}}}
  instance: {spec: {compiledTemplate: quota, params: {dimensions: *expressions}}}
