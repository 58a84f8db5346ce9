# Who is asked is reached by the proxy's own cluster, though a Sidecar hides its service.
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data:
  mesh: |
    extensionProviders:
    - name: sample
      envoyExtAuthzHttp:
        service: auth/ext-authz.auth.svc.cluster.local
        port: 8000
        timeout: 2s
        pathPrefix: /check
        failOpen: true
        clearRouteCache: true
        statusOnError: "503"
        includeRequestHeadersInCheck: [X-Ext-Authz, "x-b*", "*-c"]
        includeAdditionalHeadersInCheck: {x-b: "1", x-a: "%REQ(:path)%"}
        includeRequestBodyInCheck: {maxRequestBytes: 10, allowPartialMessage: true, packAsBytes: true}
        headersToUpstreamOnAllow: [x-up]
        headersToDownstreamOnAllow: [x-yes]
        headersToDownstreamOnDeny: [x-no]
---
apiVersion: v1
kind: Service
metadata: {name: ext-authz, namespace: auth}
spec: {selector: {app: ext-authz}, ports: [{name: http, port: 8000}, {name: grpc, port: 9000}]}
---
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: alone}
spec: {egress: [{hosts: ["./*"]}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: ask}
spec: {action: CUSTOM, provider: {name: sample}, rules: [{to: [{operation: {paths: [/asked]}}]}]}
----------------------------------------
{namespace: default, app_ports: [80]}
----------------------------------------
clusters:
  outbound|8000||ext-authz.auth.svc.cluster.local:
    port: 8000
    service: ext-authz.auth.svc.cluster.local
    service_name: ext-authz
    service_namespace: auth
    tls:
      mode: AUTO
      sni: outbound_.8000_._.ext-authz.auth.svc.cluster.local
      trust_domains: [cluster.local]
  outbound|9000||ext-authz.auth.svc.cluster.local: null
listeners:
  virtualInbound:
    chains:
      0.0.0.0_80, port 80, plaintext:
        filters:
        - deny:
          - name: authorizer_sample
            reason: 'authorizer sample can check only HTTP requests, and this connection has another protocol: declare
              the port as tcp, in its service or with --protocol'
            rules:
            - operations:
              - {}
          type: Authorization
        match: {destination_port: 80, transport_protocol: raw_buffer}
        tcp:
          clusters:
          - [inbound|80||, 1]
      0.0.0.0_80, port 80, plaintext, protocol http/1.1 or h2c:
        http:
          filters:
          - added_headers:
            - [x-a, '%REQ(:path)%']
            - [x-b, '1']
            allowed_headers:
            - {kind: exact, value: x-yes}
            cluster: outbound|8000||ext-authz.auth.svc.cluster.local
            denied_headers:
            - {kind: exact, value: x-no}
            error_status: 503
            fail_open: true
            host: ext-authz.auth.svc.cluster.local
            most_body: 10
            partial_body: true
            path_prefix: /check
            policies:
            - name: ns[default]-policy[ask]
              rules:
              - operations:
                - all_spellings: true
                  paths:
                  - {kind: exact, value: /asked}
            provider: sample
            request_headers:
            - {kind: exact, value: x-ext-authz}
            - {kind: prefix, value: x-b}
            - {kind: suffix, value: -c}
            reroute: true
            timeout: 2.0
            type: ExternalAuthorization
            upstream_headers:
            - {kind: exact, value: x-up}
          route_table: inbound|80||
        match:
          application_protocols: [http/1.1, h2c]
          destination_port: 80
          transport_protocol: raw_buffer
