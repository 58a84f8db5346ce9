"""What meshd does with each directive, annotation, ConfigMap key and flag of ingress-nginx. Pure values.

The table covers version 1.15 of the controller with the modules of its nginx, and the names that were removed since 1.0.
``tools/reference/ingress_nginx.py`` writes the reference page from it.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum, auto
from typing import Final

import attrs


class Support(Enum):
    """The treatment of a name."""

    ENFORCED = auto()
    """It is carried out, and decides about access. So an unsupported value closes requests."""
    CARRIED_OUT = auto()
    """An unsupported value gets a warning."""
    TUNING = auto()
    """It only tunes nginx, or has an effect only through another name. So it needs no translation."""
    IGNORED = auto()
    """It has no effect on access, and gets a warning."""
    PROTECTING = auto()
    """It is not carried out, and could refuse requests. So it closes them, unless its value cannot (``protections.py``)."""


@attrs.frozen
class Entry:
    """One name in the table."""

    support: Support
    neutral: tuple[str, ...] = ()
    """The words of the value with which nginx behaves as the gateway does."""

    @property
    def protects(self) -> bool:
        """Whether more requests could pass without it."""
        return self.support in (Support.ENFORCED, Support.PROTECTING)

    def is_enabled(self, value: str) -> bool:
        """Whether this value of an annotation or a key has an effect."""
        return value.strip().lower() not in ("", "0", "false", "off", " ".join(self.neutral).lower())


UNKNOWN: Final = Entry(Support.PROTECTING)
"""For the directives of other modules. Unknown annotations and keys refuse nothing, because the controller ignores them."""


def _entries(**groups: str) -> Mapping[str, Entry]:
    """Each group has the name of a ``Support``. Its items are ``NAME``, or ``NAME=WORD,WORD`` with the neutral value."""
    found: dict[str, Entry] = {}
    for group, items in groups.items():
        plain = Entry(Support[group.upper()])
        for name, _, value in (each.partition("=") for each in items.split()):
            assert name not in found, name
            found[name] = Entry(plain.support, tuple(value.split(","))) if value else plain
    return found


DIRECTIVES: Final = _entries(
    enforced="""
    allow auth_request_set break deny grpc_set_header if ignore_invalid_headers internal limit_except location
    more_clear_input_headers more_set_input_headers proxy_set_header real_ip_header real_ip_recursive return rewrite
    satisfy set set_real_ip_from underscores_in_headers
    """,
    carried_out="""
    absolute_redirect add_header client_max_body_size default_type error_page expires geo grpc_connect_timeout
    grpc_hide_header grpc_intercept_errors grpc_next_upstream grpc_next_upstream_tries grpc_read_timeout
    grpc_send_timeout grpc_ssl_name grpc_ssl_server_name gzip gzip_min_length gzip_types large_client_header_buffers map
    more_clear_headers more_set_headers proxy_connect_timeout proxy_cookie_domain proxy_cookie_flags proxy_cookie_path
    proxy_hide_header proxy_intercept_errors proxy_next_upstream proxy_next_upstream_tries proxy_read_timeout
    proxy_redirect proxy_send_timeout proxy_ssl_name proxy_ssl_server_name ssl_ciphers sub_filter
    sub_filter_last_modified sub_filter_once sub_filter_types
    """,
    protecting="""
    access_by_lua access_by_lua_block access_by_lua_file auth_basic=off auth_digest=off auth_request=off
    balancer_by_lua_block balancer_by_lua_file body_filter_by_lua body_filter_by_lua_block body_filter_by_lua_file
    content_by_lua content_by_lua_block content_by_lua_file empty_gif fastcgi_allow_upstream fastcgi_pass
    grpc_allow_upstream grpc_pass grpc_ssl_conf_command grpc_ssl_verify=off header_filter_by_lua
    header_filter_by_lua_block header_filter_by_lua_file http include init_by_lua init_by_lua_block init_by_lua_file
    init_worker_by_lua init_worker_by_lua_block init_worker_by_lua_file js_access js_body_filter js_content js_filter
    js_header_filter js_preread js_set js_var listen load_module max_headers memcached_allow_upstream memcached_pass
    merge_slashes=on modsecurity_rules modsecurity_rules_file modsecurity_rules_remote pass precontent_by_lua_block
    precontent_by_lua_file preread_by_lua_block preread_by_lua_file proxy_allow_upstream proxy_method proxy_pass
    proxy_pass_request_body=on proxy_pass_request_headers=on proxy_protocol proxy_set_body proxy_ssl
    proxy_ssl_certificate_by_lua_block proxy_ssl_certificate_by_lua_file proxy_ssl_conf_command proxy_ssl_crl
    proxy_ssl_trusted_certificate proxy_ssl_verify=off proxy_ssl_verify_by_lua_block proxy_ssl_verify_by_lua_file
    proxy_ssl_verify_depth rewrite_by_lua rewrite_by_lua_block rewrite_by_lua_file server server_rewrite_by_lua_block
    server_rewrite_by_lua_file set_by_lua set_by_lua_block set_by_lua_file set_decode_base32 set_decode_base64
    set_decode_base64url set_decode_hex set_encode_base32 set_encode_base64 set_encode_base64url set_encode_hex
    set_escape_uri set_formatted_gmt_time set_formatted_local_time set_hashed_upstream set_hmac_sha1 set_hmac_sha256
    set_if_empty set_local_today set_md5 set_quote_json_str set_quote_pgsql_str set_quote_sql_str set_random set_rotate
    set_secure_random_alphanum set_secure_random_lcalpha set_sha1 set_unescape_uri ssl ssl_alpn
    ssl_certificate_by_lua_block ssl_certificate_by_lua_file ssl_client_hello_by_lua_block ssl_client_hello_by_lua_file
    ssl_conf_command ssl_crl ssl_ocsp=off ssl_protocols=TLSv1.2,TLSv1.3 ssl_reject_handshake=off ssl_verify_client=off
    stream stub_status try_files
    """,
    ignored="""
    add_after_body add_before_body add_header_inherit add_trailer add_trailer_inherit alias auth_basic_user_file
    auth_delay auth_digest_user_file autoindex=off brotli brotli_types charset=off early_hints exit_worker_by_lua_block
    exit_worker_by_lua_file grpc_bind grpc_ignore_headers grpc_pass_header grpc_ssl_certificate grpc_ssl_certificate_key
    grpc_ssl_ciphers grpc_ssl_crl grpc_ssl_protocols grpc_ssl_trusted_certificate grpc_ssl_verify_depth gunzip=off
    http2=on http3=off js_include js_periodic limit_conn limit_conn_dry_run limit_conn_status limit_rate=0 limit_req
    limit_req_dry_run limit_req_status log_by_lua log_by_lua_block log_by_lua_file mirror=off modsecurity=off
    opentelemetry=off override_charset=off port_in_redirect=off proxy_bind proxy_cache=off proxy_download_rate
    proxy_force_ranges=off proxy_http_version=1.1 proxy_ignore_client_abort=off proxy_ignore_headers proxy_limit_rate
    proxy_pass_header proxy_ssl_certificate proxy_ssl_certificate_key proxy_ssl_ciphers proxy_ssl_protocols
    proxy_store=off proxy_timeout proxy_upload_rate recursive_error_pages=off root secure_link secure_link_md5
    secure_link_secret server_name server_name_in_redirect=off source_charset ssi=off ssl_certificate
    ssl_certificate_key ssl_client_certificate ssl_ecdh_curve ssl_ech_file ssl_session_fetch_by_lua_block
    ssl_session_fetch_by_lua_file ssl_session_store_by_lua_block ssl_session_store_by_lua_file ssl_verify_depth types
    userid=off valid_referers
    """,
    tuning="""
    accept_mutex accept_mutex_delay access_by_lua_no_postpone access_log addition_types aio aio_write ancient_browser
    ancient_browser_value auth_digest_drop_time auth_digest_evasion_time auth_digest_expires auth_digest_maxtries
    auth_digest_replays auth_digest_shm_size auth_digest_timeout autoindex_exact_size autoindex_format
    autoindex_localtime balancer_keepalive brotli_buffers brotli_comp_level brotli_min_length brotli_static
    brotli_window charset_map charset_types chunked_transfer_encoding client_body_buffer_size client_body_in_file_only
    client_body_in_single_buffer client_body_temp_path client_body_timeout client_header_buffer_size
    client_header_timeout connection_pool_size daemon debug_connection debug_points directio directio_alignment
    disable_symlinks env error_log error_log_tag etag events fastcgi_bind fastcgi_bind_dynamic fastcgi_buffer_size
    fastcgi_buffering fastcgi_buffers fastcgi_busy_buffers_size fastcgi_cache fastcgi_cache_background_update
    fastcgi_cache_bypass fastcgi_cache_key fastcgi_cache_lock fastcgi_cache_lock_age fastcgi_cache_lock_timeout
    fastcgi_cache_max_range_offset fastcgi_cache_methods fastcgi_cache_min_uses fastcgi_cache_path fastcgi_cache_purge
    fastcgi_cache_revalidate fastcgi_cache_use_stale fastcgi_cache_valid fastcgi_catch_stderr fastcgi_connect_timeout
    fastcgi_force_ranges fastcgi_hide_header fastcgi_ignore_client_abort fastcgi_ignore_headers fastcgi_index
    fastcgi_intercept_errors fastcgi_keep_conn fastcgi_limit_rate fastcgi_max_temp_file_size fastcgi_next_upstream
    fastcgi_next_upstream_timeout fastcgi_next_upstream_tries fastcgi_no_cache fastcgi_param fastcgi_pass_header
    fastcgi_pass_request_body fastcgi_pass_request_headers fastcgi_read_timeout fastcgi_request_buffering
    fastcgi_request_dynamic fastcgi_send_lowat fastcgi_send_timeout fastcgi_socket_keepalive fastcgi_socket_rcvbuf
    fastcgi_socket_sndbuf fastcgi_split_path_info fastcgi_store fastcgi_store_access fastcgi_temp_file_write_size
    fastcgi_temp_path geoip2 geoip2_proxy geoip2_proxy_recursive grpc_bind_dynamic grpc_buffer_size
    grpc_next_upstream_timeout grpc_request_dynamic grpc_socket_keepalive grpc_socket_rcvbuf grpc_socket_sndbuf
    grpc_ssl_certificate_cache grpc_ssl_key_log grpc_ssl_password_file grpc_ssl_session_reuse gunzip_buffers
    gzip_buffers gzip_comp_level gzip_disable gzip_http_version gzip_proxied gzip_static gzip_vary hash
    http2_body_preread_size http2_chunk_size http2_idle_timeout http2_max_concurrent_pushes http2_max_concurrent_streams
    http2_max_field_size http2_max_header_size http2_max_requests http2_push http2_push_preload http2_recv_buffer_size
    http2_recv_timeout http3_hq http3_max_concurrent_streams http3_stream_buffer_size if_modified_since index ip_hash
    js_context_reuse js_engine js_fetch_buffer_size js_fetch_ciphers js_fetch_keepalive js_fetch_keepalive_requests
    js_fetch_keepalive_time js_fetch_keepalive_timeout js_fetch_max_response_buffer_size js_fetch_protocols
    js_fetch_proxy js_fetch_timeout js_fetch_trusted_certificate js_fetch_verify js_fetch_verify_depth js_import
    js_load_http_native_module js_load_stream_native_module js_path js_preload_object js_shared_dict_zone keepalive
    keepalive_disable keepalive_min_timeout keepalive_requests keepalive_time keepalive_timeout least_conn least_time
    limit_conn_log_level limit_conn_zone limit_rate_after limit_req_log_level limit_req_zone limit_zone lingering_close
    lingering_time lingering_timeout lock_file log_format log_not_found log_subrequest lua_add_variable
    lua_capture_error_log lua_check_client_abort lua_code_cache lua_http10_buffering lua_load_resty_core lua_malloc_trim
    lua_max_pending_timers lua_max_running_timers lua_need_request_body lua_package_cpath lua_package_path
    lua_regex_cache_max_entries lua_regex_match_limit lua_sa_restart lua_shared_dict lua_socket_buffer_size
    lua_socket_connect_timeout lua_socket_keepalive_timeout lua_socket_log_errors lua_socket_pool_size
    lua_socket_read_timeout lua_socket_send_lowat lua_socket_send_timeout lua_ssl_certificate lua_ssl_certificate_key
    lua_ssl_ciphers lua_ssl_conf_command lua_ssl_crl lua_ssl_key_log lua_ssl_protocols lua_ssl_trusted_certificate
    lua_ssl_verify_depth lua_thread_cache_max_entries lua_transform_underscores_in_response_headers
    lua_upstream_skip_openssl_default_verify lua_use_default_type lua_worker_thread_vm_pool_size map_hash_bucket_size
    map_hash_max_size master_process max_ranges memcached_bind memcached_bind_dynamic memcached_buffer_size
    memcached_connect_timeout memcached_gzip_flag memcached_next_upstream memcached_next_upstream_timeout
    memcached_next_upstream_tries memcached_read_timeout memcached_send_timeout memcached_socket_keepalive
    mirror_request_body modern_browser modern_browser_value modsecurity_transaction_id modsecurity_use_error_log
    msie_padding msie_refresh multi_accept ntlm open_file_cache open_file_cache_errors open_file_cache_events
    open_file_cache_min_uses open_file_cache_valid open_log_file_cache opentelemetry_attribute
    opentelemetry_bsp_max_export_batch_size opentelemetry_bsp_max_queue_size opentelemetry_bsp_schedule_delay_millis
    opentelemetry_capture_headers opentelemetry_config opentelemetry_ignore_paths opentelemetry_operation_name
    opentelemetry_otlp_traces_endpoint opentelemetry_propagate opentelemetry_sensitive_header_names
    opentelemetry_sensitive_header_values opentelemetry_service_name opentelemetry_span_processor
    opentelemetry_traces_sampler opentelemetry_traces_sampler_ratio opentelemetry_trust_incoming_spans output_buffers
    pcre_jit pid postpone_output precontent_by_lua_no_postpone preread_buffer_size preread_by_lua_no_postpone
    preread_timeout proxy_bind_dynamic proxy_buffer_size proxy_buffering proxy_buffers proxy_busy_buffers_size
    proxy_cache_background_update proxy_cache_bypass proxy_cache_convert_head proxy_cache_key proxy_cache_lock
    proxy_cache_lock_age proxy_cache_lock_timeout proxy_cache_max_range_offset proxy_cache_methods proxy_cache_min_uses
    proxy_cache_path proxy_cache_purge proxy_cache_revalidate proxy_cache_use_stale proxy_cache_valid proxy_half_close
    proxy_headers_hash_bucket_size proxy_headers_hash_max_size proxy_max_temp_file_size proxy_next_upstream_timeout
    proxy_no_cache proxy_pass_trailers proxy_protocol_timeout proxy_request_buffering proxy_request_dynamic
    proxy_requests proxy_responses proxy_send_lowat proxy_session_drop proxy_socket_keepalive proxy_socket_rcvbuf
    proxy_socket_sndbuf proxy_ssl_alpn proxy_ssl_certificate_cache proxy_ssl_key_log proxy_ssl_password_file
    proxy_ssl_session_reuse proxy_store_access proxy_temp_file_write_size proxy_temp_path queue
    quic_active_connection_id_limit quic_bpf quic_gso quic_host_key quic_retry random read_ahead
    referer_hash_bucket_size referer_hash_max_size request_pool_size reset_timedout_connection resolver resolver_timeout
    rewrite_by_lua_no_postpone rewrite_log send_lowat send_timeout sendfile sendfile_max_chunk
    server_names_hash_bucket_size server_names_hash_max_size server_tokens set_base32_alphabet set_base32_padding
    set_misc_base32_padding split_clients ssi_last_modified ssi_min_file_chunk ssi_silent_errors ssi_types
    ssi_value_length ssl_buffer_size ssl_certificate_cache ssl_certificate_compression ssl_dhparam ssl_early_data
    ssl_engine ssl_handshake_timeout ssl_key_log ssl_object_cache_inheritable ssl_ocsp_cache ssl_ocsp_responder
    ssl_password_file ssl_prefer_server_ciphers ssl_preread ssl_session_cache ssl_session_ticket_key ssl_session_tickets
    ssl_session_timeout ssl_stapling ssl_stapling_file ssl_stapling_responder ssl_stapling_verify
    ssl_trusted_certificate stall_threshold state sticky subrequest_output_buffer_size tcp_nodelay tcp_nopush
    thread_pool timer_resolution types_hash_bucket_size types_hash_max_size uninitialized_variable_warn upstream use
    user userid_domain userid_expires userid_flags userid_mark userid_name userid_p3p userid_path userid_service
    variables_hash_bucket_size variables_hash_max_size worker_aio_requests worker_connections worker_cpu_affinity
    worker_priority worker_processes worker_rlimit_core worker_rlimit_nofile worker_shutdown_timeout working_directory
    zone
    """,
)

ANNOTATIONS: Final = _entries(
    enforced="""
    allowlist-source-range auth-method auth-proxy-set-headers auth-response-headers auth-secret auth-secret-type
    auth-snippet auth-tls-match-cn auth-tls-secret auth-tls-verify-client auth-tls-verify-depth auth-type auth-url
    configuration-snippet custom-headers denylist-source-range permanent-redirect proxy-ssl-secret rewrite-target
    server-snippet ssl-ciphers ssl-passthrough temporal-redirect whitelist-source-range
    """,
    carried_out="""
    affinity affinity-canary-behavior app-root auth-always-set-cookie auth-realm auth-request-redirect auth-signin
    auth-signin-redirect-param auth-tls-error-page auth-tls-pass-certificate-to-upstream backend-protocol canary
    canary-by-cookie canary-by-header canary-by-header-pattern canary-by-header-value canary-weight canary-weight-total
    connection-proxy-header cors-allow-credentials cors-allow-headers cors-allow-methods cors-allow-origin
    cors-expose-headers cors-max-age custom-http-errors default-backend disable-proxy-intercept-errors enable-cors
    enable-global-auth force-ssl-redirect from-to-www-redirect limit-allowlist limit-burst-multiplier limit-connections
    limit-rpm limit-rps limit-whitelist load-balance permanent-redirect-code preserve-trailing-slash proxy-body-size
    proxy-buffer-size proxy-connect-timeout proxy-cookie-domain proxy-cookie-path proxy-http-version proxy-next-upstream
    proxy-next-upstream-tries proxy-read-timeout proxy-redirect-from proxy-redirect-to proxy-request-buffering
    proxy-send-timeout proxy-ssl-name proxy-ssl-server-name proxy-ssl-verify relative-redirects satisfy server-alias
    session-cookie-domain session-cookie-expires session-cookie-max-age session-cookie-name session-cookie-path
    session-cookie-samesite session-cookie-secure ssl-redirect temporal-redirect-code upstream-hash-by upstream-vhost
    use-regex x-forwarded-prefix
    """,
    protecting="""
    enable-modsecurity
    """,
    ignored="""
    enable-influxdb enable-opentelemetry enable-opentracing global-rate-limit limit-rate lua-resty-waf mirror-target
    proxy-ssl-ciphers proxy-ssl-protocols proxy-ssl-verify-depth session-cookie-conditional-samesite-none stream-snippet
    upstream-hash-by-subset use-port-in-redirects
    """,
    tuning="""
    affinity-mode auth-cache-duration auth-cache-key auth-keepalive auth-keepalive-requests auth-keepalive-share-vars
    auth-keepalive-timeout client-body-buffer-size enable-access-log enable-owasp-core-rules enable-rewrite-log
    fastcgi-index fastcgi-params-configmap global-rate-limit-ignored-cidrs global-rate-limit-key
    global-rate-limit-window http2-push-preload influxdb-host influxdb-measurement influxdb-port influxdb-server-name
    limit-rate-after mirror-host mirror-request-body modsecurity-snippet modsecurity-transaction-id
    opentelemetry-operation-name opentelemetry-trust-incoming-span opentracing-trust-incoming-span proxy-buffering
    proxy-buffers-number proxy-busy-buffers-size proxy-max-temp-file-size proxy-next-upstream-timeout service-upstream
    session-cookie-change-on-failure ssl-prefer-server-ciphers upstream-hash-by-subset-size
    """,
)

KEYS: Final = _entries(
    enforced="""
    annotation-value-word-blocklist annotations-risk-level block-cidrs block-referers block-user-agents
    denylist-source-range enable-real-ip forwarded-for-header global-auth-url http-snippet location-snippet
    proxy-real-ip-cidr proxy-set-headers server-snippet ssl-ciphers ssl-protocols use-forwarded-headers
    use-proxy-protocol whitelist-source-range
    """,
    carried_out="""
    add-headers allow-backend-server-header allow-cross-namespace-resources allow-snippet-annotations brotli-min-length
    brotli-types client-body-timeout client-header-buffer-size client-header-timeout compute-full-forwarded-for
    custom-http-errors disable-proxy-intercept-errors enable-brotli enable-underscores-in-headers force-ssl-redirect
    generate-request-id global-allowed-response-headers global-auth-always-set-cookie global-auth-method
    global-auth-request-redirect global-auth-response-headers global-auth-signin global-auth-signin-redirect-param
    global-auth-snippet gzip-min-length gzip-types hide-headers hsts hsts-include-subdomains hsts-max-age hsts-preload
    http-redirect-code http2-max-concurrent-streams ignore-invalid-headers keep-alive keep-alive-requests
    large-client-header-buffers limit-conn-status-code limit-req-status-code load-balance no-auth-locations
    no-tls-redirect-locations preserve-trailing-slash proxy-add-original-uri-header proxy-body-size proxy-buffer-size
    proxy-connect-timeout proxy-cookie-domain proxy-cookie-path proxy-http-version proxy-next-upstream
    proxy-next-upstream-tries proxy-read-timeout proxy-redirect-from proxy-redirect-to proxy-request-buffering
    proxy-send-timeout proxy-ssl-location-only proxy-stream-timeout relative-redirects server-tokens ssl-ecdh-curve
    ssl-redirect ssl-reject-handshake use-gzip use-http2
    """,
    protecting="""
    bind-address=0.0.0.0 bind-address-ipv4=0.0.0.0 bind-address-ipv6=:: enable-modsecurity plugins
    """,
    ignored="""
    default-type=text/html enable-opentelemetry enable-opentracing forwarded-host-header=X-Forwarded-Host
    limit-conn-zone-variable=$binary_remote_addr limit-rate main-snippet retry-non-idempotent stream-snippet
    use-port-in-redirects
    """,
    tuning="""
    access-log-params access-log-path app-root brotli-level client-body-buffer-size datadog-collector-host
    datadog-collector-port datadog-environment datadog-operation-name-override datadog-priority-sampling
    datadog-sample-rate datadog-service-name debug-connections disable-access-log disable-http-access-log disable-ipv6
    disable-ipv6-dns disable-stream-access-log enable-access-log-for-default-backend enable-aio-write
    enable-auth-access-log enable-multi-accept enable-ocsp enable-owasp-modsecurity-crs enable-serial-reloads
    enable-syslog error-log-level error-log-path forwarded-for-proxy-protocol-header geoip2-autoreload-in-minutes
    global-auth-cache-duration global-auth-cache-key global-rate-limit-memcached-connect-timeout
    global-rate-limit-memcached-host global-rate-limit-memcached-max-idle-timeout global-rate-limit-memcached-pool-size
    global-rate-limit-memcached-port global-rate-limit-status-code grpc-buffer-size-kb gzip-disable gzip-level
    http-access-log-path http2-max-field-size http2-max-header-size http2-max-requests jaeger-baggage-header
    jaeger-collector-host jaeger-collector-port jaeger-debug-header jaeger-endpoint jaeger-propagation-format
    jaeger-sampler-host jaeger-sampler-param jaeger-sampler-port jaeger-sampler-type jaeger-service-name
    jaeger-trace-baggage-header-prefix jaeger-trace-context-header-name limit-rate-after log-format-escape-json
    log-format-escape-none log-format-stream log-format-upstream lua-shared-dicts map-hash-bucket-size
    max-worker-connections max-worker-open-files modsecurity-snippet nginx-status-ipv4-whitelist
    nginx-status-ipv6-whitelist opentelemetry-config opentelemetry-operation-name opentelemetry-trust-incoming-span
    opentracing-location-operation-name opentracing-operation-name otel-max-export-batch-size otel-max-queuesize
    otel-sampler otel-sampler-parent-based otel-sampler-ratio otel-schedule-delay-millis otel-service-name
    otlp-collector-host otlp-collector-port proxy-buffering proxy-buffers-number proxy-busy-buffers-size
    proxy-headers-hash-bucket-size proxy-headers-hash-max-size proxy-max-temp-file-size proxy-next-upstream-timeout
    proxy-protocol-header-timeout proxy-stream-next-upstream proxy-stream-next-upstream-timeout
    proxy-stream-next-upstream-tries proxy-stream-responses reuse-port server-name-hash-bucket-size
    server-name-hash-max-size service-upstream skip-access-log-urls ssl-buffer-size ssl-dh-param ssl-early-data
    ssl-session-cache ssl-session-cache-size ssl-session-ticket-key ssl-session-tickets ssl-session-timeout
    stream-access-log-path strict-validate-path-type syslog-host syslog-port upstream-hash-by upstream-hash-by-subset
    upstream-hash-by-subset-size upstream-keepalive-connections upstream-keepalive-requests upstream-keepalive-time
    upstream-keepalive-timeout use-geoip use-geoip2 variables-hash-bucket-size variables-hash-max-size
    worker-cpu-affinity worker-processes worker-shutdown-timeout zipkin-collector-host zipkin-collector-port
    zipkin-sample-rate zipkin-service-name
    """,
)

FLAGS: Final = _entries(
    enforced="""
    annotations-prefix configmap disable-catch-all disable-svc-external-name ingress-class watch-namespace
    """,
    carried_out="""
    default-backend-service default-ssl-certificate enable-ssl-passthrough tcp-services-configmap
    watch-ingress-without-class
    """,
    protecting="""
    deep-inspect enable-annotation-validation watch-namespace-selector
    """,
    ignored="""
    controller-class enable-ssl-chain-completion enable-topology-aware-routing health-check-path http-port https-port
    ingress-class-by-name publish-service publish-status-address udp-services-configmap
    """,
    tuning="""
    apiserver-host bucket-factor certificate-authority default-server-port disable-full-test disable-leader-election
    disable-sync-events dynamic-configuration-retries election-id election-ttl enable-metrics exclude-socket-metrics
    health-check-timeout healthz-host healthz-port internal-logger-address kubeconfig length-buckets max-buckets
    maxmind-edition-ids maxmind-license-key maxmind-mirror maxmind-retries-count maxmind-retries-timeout
    metrics-per-host metrics-per-undefined-host monitor-max-batch-size post-shutdown-grace-period profiler-address
    profiler-port profiling report-node-internal-ip-address report-status-classes shutdown-grace-period size-buckets
    ssl-passthrough-proxy-port status-port status-update-interval stream-port sync-period sync-rate-limit time-buckets
    update-status update-status-on-shutdown validating-webhook validating-webhook-certificate validating-webhook-key
    version
    """,
)


def directive_protects(name: str) -> bool:
    """Whether more requests could pass without a directive."""
    return DIRECTIVES.get(name, UNKNOWN).protects
