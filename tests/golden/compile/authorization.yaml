apiVersion: v1
kind: Service
metadata: {name: reviews}
spec:
  selector: {app: reviews}
  ports: [{port: 80, targetPort: 9080, name: http}, {port: 9090, name: tcp-db}, {port: 7070, name: odd}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: allow-productpage}
spec:
  selector: {matchLabels: {app: reviews}}
  rules:
  - from: [{source: {principals: [cluster.local/ns/default/sa/productpage], namespaces: [prod-*]}}]
    to: [{operation: {methods: [GET], paths: [/reviews/*, '/a/{*}/b'], hosts: ['*.Example.com']}}]
    when: [{key: 'request.headers[x-tier]', values: [gold, '*']}, {key: source.ip, notValues: [10.0.0.0/8]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: deny-admin, namespace: istio-system}
spec:
  action: DENY
  rules: [{to: [{operation: {ports: ['9090'], paths: [/admin*]}}]}]
----------------------------------------
{namespace: default, labels: {app: reviews}, app_ports: [9080, 9090], trust_domain: example.org}
----------------------------------------
listeners:
  virtualInbound:
    chains:
      0.0.0.0_9080, port 9080, plaintext:
        http:
          filters:
          - allow:
            - name: ns[default]-policy[allow-productpage]
              rules:
              - conditions:
                - key: request.headers[x-tier]
                  values:
                  - {kind: exact, value: gold}
                  - {kind: present}
                - key: source.ip
                  not_values:
                  - {kind: exact, value: 10.0.0.0/8}
                operations:
                - confines_paths: true
                  hosts:
                  - {ignore_case: true, kind: suffix, value: .Example.com}
                  methods:
                  - {kind: exact, value: GET}
                  paths:
                  - {kind: prefix, value: /reviews/}
                  - {kind: regex, value: '/a/[a-zA-Z0-9\-._~%!$&''()*+,;:@=]+/b'}
                sources:
                - namespaces:
                  - {kind: prefix, value: prod-}
                  principals:
                  - {kind: exact, value: example.org/ns/default/sa/productpage}
            deny:
            - name: ns[istio-system]-policy[deny-admin]
              rules:
              - operations:
                - all_spellings: true
                  paths:
                  - {kind: prefix, value: /admin}
                  ports: [9090]
            type: Authorization
          route_table: inbound|9080||
        match: {destination_port: 9080, transport_protocol: raw_buffer}
      0.0.0.0_9090, port 9090, plaintext:
        filters:
        - allow:
          - name: ns[default]-policy[allow-productpage]
            rules:
            - operations:
              - ports: [0]
          deny:
          - name: ns[istio-system]-policy[deny-admin]
            rules:
            - operations:
              - ports: [9090]
          type: Authorization
        match: {destination_port: 9090, transport_protocol: raw_buffer}
        tcp:
          clusters:
          - [inbound|9090||, 1]
