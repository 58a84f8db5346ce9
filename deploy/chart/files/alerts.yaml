# Alerting rules for Prometheus: see docs/observe/metrics-and-alerts.md.
# ControlPlaneDown and the rules after it need the metrics of each control plane.
groups:
- name: meshd
  rules:
  # Only the caller's proxy sees a missing service, and only the service's sidecar sees visitors that pass no gateway.
  - alert: ManyErrors
    annotations: {summary: "More than 5 % of the requests to {{ $labels.destination_service }} fail"}
    for: 5m
    expr: |
      max by (destination_service) (
        sum by (destination_service, reporter) (
          rate(istio_requests_total{response_code=~"5.."}[5m])
          or rate(istio_requests_total{grpc_response_status=~"2|4|12|13|14|15"}[5m]))
        / sum by (destination_service, reporter) (rate(istio_requests_total[5m]))) > 0.05
  - alert: SlowRequests
    annotations: {summary: "The p99 latency of {{ $labels.destination_service }} is above 1 s"}
    for: 5m
    expr: |
      max by (destination_service) (histogram_quantile(0.99, sum by (destination_service, reporter, le) (
        rate(istio_request_duration_milliseconds_bucket[5m])))) > 1000
  - alert: ProxyDown
    annotations: {summary: "A proxy of {{ or $labels.service $labels.pod $labels.instance }} does not respond"}
    for: 2m
    # Without a control plane, the state of the proxies whose metrics it relays is unknown.
    expr: |
      up == 0 and on (job, instance) (up{job="meshd"} or last_over_time(meshd_build_info[1d]))
        unless (up{relayed="true"} and on () absent(citadel_server_root_cert_expiry_timestamp))
  - alert: ServiceDown
    annotations: {summary: "An instance of {{ or $labels.service $labels.pod $labels.instance }} does not respond"}
    for: 2m
    expr: meshd_application_healthy == 0
  - alert: WebsiteCertificateExpires
    annotations: {summary: "{{ $labels.certificate }} of the gateway {{ or $labels.service $labels.pod $labels.instance }} expires soon, has expired, or is missing"}
    expr: meshd_served_certificate_warning_timestamp_seconds < time()
  - alert: RevocationListExpires
    annotations: {summary: "A revocation list in {{ $labels.list }} expires soon, or has expired"}
    expr: min by (list) (meshd_revocation_list_warning_timestamp_seconds) < time()
  - alert: CertificateNotRenewed
    annotations: {summary: "The certificate of a proxy of {{ or $labels.service $labels.pod $labels.instance }} has not been renewed in time"}
    # A proxy that starts has no certificate yet.
    for: 2m
    expr: meshd_cert_warning_timestamp_seconds < time()
  - alert: ConfigurationRejected
    annotations: {summary: "A proxy of {{ or $labels.service $labels.pod $labels.instance }} has rejected the current configuration"}
    expr: increase(meshd_config_rejected_total[10m]) > 0
  - alert: ProxyOverloaded
    annotations: {summary: "A proxy of {{ or $labels.service $labels.pod $labels.instance }} is low on memory or connections, and refuses requests"}
    # A burst can begin and end between two scrapes.
    expr: |
      meshd_overload_active == 1
        or sum without (listener) (increase(meshd_overload_requests_refused_total[5m])) > 0
        or sum without (listener, reason) (
          increase(meshd_downstream_connections_refused_total{reason=~"limit|listener_limit|overload"}[5m])) > 0
  - alert: DependencyDown
    annotations: {summary: "Proxies cannot use {{ $labels.dependency }}"}
    for: 2m
    expr: max by (dependency) (meshd_dependency_down) > 0
  - alert: ControlPlaneDown
    annotations: {summary: "The control plane does not respond"}
    for: 5m
    expr: absent(citadel_server_root_cert_expiry_timestamp)
  - alert: Incident
    annotations: {summary: "{{ $labels.destination_service }} has an incident; `meshd check` describes it"}
    # The control plane has already waited for the problem to last.
    expr: max by (destination_service) (meshd_control_incident) > 0
  - alert: ServiceGone
    annotations: {summary: "{{ $labels.destination_service }} has no instance; start one, or run `meshd forget`"}
    for: 2m
    expr: max by (destination_service) (meshd_control_service_gone) > 0
  - alert: RolloutFailed
    annotations:
      summary: >-
        {{ or $labels.canary "A new version" }} of {{ $labels.service }} was rolled back
        ({{ or $labels.cause "no verdict" }}); see `meshd rollout status`
    expr: >-
      time() - max by (service, service_namespace, canary, cause)
      (meshd_rollout_phase_timestamp_seconds{phase="failed", cause!="operator"}
      or meshd_rollout_deploy_failure_timestamp_seconds) < 3600
  - alert: RootCertificateExpires
    annotations: {summary: "The root certificate of the mesh expires soon"}
    expr: meshd_control_root_warning_timestamp_seconds < time()
  - alert: SourceFails
    annotations: {summary: "The control plane cannot read {{ $labels.source }}"}
    for: 5m
    expr: meshd_control_source_working == 0
  - alert: ControlPlaneLost
    annotations: {summary: "One of several control planes is lost, or proxies cannot use it; `meshd check` names it"}
    for: 2m
    expr: max(meshd_control_check_state{check="control_planes"}) > 0
  - alert: EtcdMemberDown
    annotations: {summary: "{{ $labels.member }} is unavailable"}
    for: 2m
    expr: min by (member) (meshd_control_etcd_member_up) == 0
  - alert: ProxiesTrustAnotherRoot
    annotations: {summary: "Some proxies do not have the root certificates of the mesh; `meshd check` names them"}
    for: 2m
    expr: max(meshd_control_check_state{check="roots"}) > 0
  - alert: CheckError
    annotations: {summary: "`meshd check` reports an error: {{ $labels.check }}"}
    for: 5m
    expr: max by (check) (meshd_control_check_state{check!~"control_planes|etcd_members|roots|requests"}) == 2
  - alert: CheckWarning
    annotations: {summary: "`meshd check` reports a warning: {{ $labels.check }}"}
    for: 10m
    expr: max by (check) (meshd_control_check_state{check!~"control_planes|etcd_members|roots|requests"}) == 1
