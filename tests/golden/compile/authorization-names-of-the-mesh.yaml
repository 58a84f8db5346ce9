# Principals by all names of the trust domain; what a verified token says decides; CUSTOM refuses while there is nobody to ask.
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data: {mesh: "{trustDomainAliases: [old.example]}"}
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: tokens}
spec: {jwtRules: [{issuer: me, jwks: "{}"}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: allow}
spec:
  rules:
  - from: [{source: {principals: [cluster.local/ns/a/sa/b, "*/ns/a/sa/c"], trustDomains: [new.example]}}, {source: {serviceAccounts: [a/b, own]}}]
  - from: [{source: {requestPrincipals: ["*"]}}]
  - {to: [{operation: {paths: ["/free/{**}"]}}], when: [{key: "request.auth.claims[group]", notValues: [bad]}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: deny}
spec: {action: DENY, rules: [{from: [{source: {notRequestPrincipals: ["*"], namespaces: [b]}}]}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: ask}
spec: {action: CUSTOM, provider: {name: somebody}, rules: [{to: [{operation: {paths: [/asked]}}]}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: watched, annotations: {istio.io/dry-run: "true"}}
spec: {action: DENY, rules: [{}]}
----------------------------------------
{namespace: default, trust_domain: new.example, app_ports: [80]}
----------------------------------------
listeners:
  virtualInbound:
    chains:
      0.0.0.0_80, port 80, plaintext:
        filters:
        - policies:
          - name: ns[default]-policy[ask]
            rules:
            - {}
          provider: somebody
          trouble: MeshConfig has no extensionProvider 'somebody'; it has no authorizer
          type: ExternalAuthorization
        - allow:
          - name: ns[default]-policy[allow]
            rules:
            - sources:
              - principals:
                - {kind: exact, value: new.example/ns/a/sa/b}
                - {kind: exact, value: old.example/ns/a/sa/b}
                - {kind: suffix, value: /ns/a/sa/c}
                trust_domains:
                - {kind: prefix, value: new.example/}
                - {kind: prefix, value: old.example/}
              - service_accounts:
                - {kind: regex, value: '.+/ns/a/(.+/|)sa/b(/.+)?'}
                - {kind: regex, value: '.+/ns/default/(.+/|)sa/own(/.+)?'}
            - operations:
              - ports: [0]
            - operations:
              - ports: [0]
          deny:
          - name: ns[default]-policy[deny]
            rules:
            - sources:
              - namespaces:
                - {kind: exact, value: b}
          type: Authorization
          watched:
          - action: DENY
            policy:
              name: ns[default]-policy[watched]
              rules:
              - {}
        match: {destination_port: 80, transport_protocol: raw_buffer}
        tcp:
          clusters:
          - [inbound|80||, 1]
      0.0.0.0_80, port 80, plaintext, protocol http/1.1 or h2c:
        http:
          filters:
          - policies:
            - name: ns[default]-policy[ask]
              rules:
              - operations:
                - all_spellings: true
                  paths:
                  - {kind: exact, value: /asked}
            provider: somebody
            trouble: MeshConfig has no extensionProvider 'somebody'; it has no authorizer
            type: ExternalAuthorization
          - rules:
            - issuer: me
              keys: '{"keys":[{}]}'
              lists: [permission, scope]
            type: TokenRules
          - allow:
            - name: ns[default]-policy[allow]
              rules:
              - sources:
                - principals:
                  - {kind: exact, value: new.example/ns/a/sa/b}
                  - {kind: exact, value: old.example/ns/a/sa/b}
                  - {kind: suffix, value: /ns/a/sa/c}
                  trust_domains:
                  - {kind: prefix, value: new.example/}
                  - {kind: prefix, value: old.example/}
                - service_accounts:
                  - {kind: regex, value: '.+/ns/a/(.+/|)sa/b(/.+)?'}
                  - {kind: regex, value: '.+/ns/default/(.+/|)sa/own(/.+)?'}
              - sources:
                - request_principals:
                  - {kind: non_empty}
              - claims:
                - key: request.auth.claims[group]
                  not_values:
                  - {kind: exact, value: bad}
                operations:
                - confines_paths: true
                  paths:
                  - {kind: regex, value: '/free/[a-zA-Z0-9\-._~%!$&''()*+,;:@=/]*'}
            deny:
            - name: ns[default]-policy[deny]
              rules:
              - sources:
                - namespaces:
                  - {kind: exact, value: b}
                  not_request_principals:
                  - {kind: non_empty}
            type: Authorization
            watched:
            - action: DENY
              policy:
                name: ns[default]-policy[watched]
                rules:
                - {}
          route_table: inbound|80||
        match:
          application_protocols: [http/1.1, h2c]
          destination_port: 80
          transport_protocol: raw_buffer
