# The client's sidecar of the pair: plaintext in, mutual TLS out.
static_resources:
  listeners:
  - name: outbound
    address: {socket_address: {address: 127.0.0.1, port_value: @OUTBOUND@}}
    filter_chains:
    - filters:
      - name: envoy.filters.network.http_connection_manager
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: outbound
          codec_type: AUTO
          upgrade_configs: [{upgrade_type: websocket}]
          normalize_path: true
          generate_request_id: true
          access_log: [@ACCESS_LOG@]
          http_filters:
          - name: envoy.filters.http.fault
            typed_config: {"@type": type.googleapis.com/envoy.extensions.filters.http.fault.v3.HTTPFault}
          - name: envoy.filters.http.cors
            typed_config: {"@type": type.googleapis.com/envoy.extensions.filters.http.cors.v3.Cors}
          - name: envoy.filters.http.router
            typed_config: {"@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router}
          route_config:
            name: "80"
            virtual_hosts:
            - name: backend
              domains: [backend, "backend:*"]
              routes:
              - match: {prefix: /admin}
                direct_response: {status: 404}
              - match: {prefix: /api/shop.v1.Shop/}
                route:
                  cluster: backend
                  timeout: 15s
                  # Istio uses this field for the header grpc-timeout.
                  max_grpc_timeout: 15s
                  retry_policy: {num_retries: 2, retry_on: "connect-failure,refused-stream,unavailable", host_selection_retry_max_attempts: 5}
              - match: {prefix: /}
                route:
                  cluster: backend
                  timeout: 15s
                  retry_policy: {num_retries: 2, per_try_timeout: 5s, retry_on: "connect-failure,refused-stream,gateway-error,unavailable", host_selection_retry_max_attempts: 5}
  clusters:
  - name: backend
    type: STATIC
    lb_policy: LEAST_REQUEST
    connect_timeout: 10s
    load_assignment:
      cluster_name: backend
      endpoints: [{lb_endpoints: [{endpoint: {address: {socket_address: {address: 127.0.0.1, port_value: @ENDPOINT@}}}}]}]
    typed_extension_protocol_options:
      envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
        "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
        explicit_http_config: {@HTTP_OPTIONS@: {}}
    transport_socket:
      name: envoy.transport_sockets.tls
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext
        sni: outbound_.80_._.backend.default.svc.cluster.local
        common_tls_context:
          alpn_protocols: [@ALPN@]
          tls_params: {tls_minimum_protocol_version: TLSv1_3, tls_maximum_protocol_version: TLSv1_3}
          tls_certificates: [{certificate_chain: {filename: @FOLDER@/client.crt}, private_key: {filename: @FOLDER@/client.key}}]
          validation_context:
            trusted_ca: {filename: @FOLDER@/ca.crt}
            match_typed_subject_alt_names: [{san_type: URI, matcher: {exact: "spiffe://cluster.local/ns/default/sa/backend"}}]
