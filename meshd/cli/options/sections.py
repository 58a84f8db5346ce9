"""The headings under which help and reference list the options of long commands. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from fnmatch import fnmatchcase
from typing import Any, Final

COMMON: Final = "Common options"
OTHER: Final = "Other options"

_JOINING: Final = {"Joining a remote control plane": "control token token-file ca-hash trust-bundle"}
_ACME: Final = {"Automatic HTTPS (ACME)": "acme acme-directory acme-ca-file acme-eab-*", "ACME DNS-01": "acme-dns*"}
_PROXY: Final = {
    "Logs, metrics and health": "log-* access-log admin health stats istio-metrics port-offset",
    "Performance and restarts": "workers limit envoy state drain-timeout takeover detach",
    "Files for policies": "adapters lists redis-logins",
}
_SIDECAR: Final = {
    COMMON: "upstream service version namespace protocol outbound bind",
    **_JOINING,
    "Workload": "service-account label group long-polls exec-probes",
    "Networking": "tunnel inbound outbound-user advertise upstream-source dns captured",
    "Without a control plane": "config plain",
    **_PROXY,
    "Set by sidecar injection": "node-capture istio-agent app-*",
}
SECTIONS: Final[Mapping[str, Mapping[str, str]]] = {
    "sidecar": _SIDECAR,
    "run": _SIDECAR,
    "gateway": {
        COMMON: "config port tunnels publish acme redirect-www print-yaml",
        "Sites of --publish": "strip-prefix host-header cert key",
        **_JOINING,
        "Workload": "name namespace service-account label",
        "Mesh settings": "mesh-* proxy-config",
        **_PROXY,
        **_ACME,
    },
    "control": {
        COMMON: "store applied state listen console private-console log-*",
        "Mesh settings and service discovery": "mesh-* registry cluster ambient-on-sidecars",
        "Certificates and CA": "trust-domain certificate-ttl ca-* bundle-endpoint-id abandon-root",
        "Vault": "vault*",
        "Node attestation": "node-* docker-nodes",
        "Notifications": "notify*",
        "High availability": "state-*",
        "Kubernetes": "webhook* proxy-* envoy-image capture revision deploy-gateways secret-* ingress-nginx-*",
        **_ACME,
    },
    "agent": {
        COMMON: "control token token-file ca-hash trust-bundle socket docker",
        "Node attestation": "node certificate key kubernetes-token control-state",
        "Docker": "docker-* proxy-image advertise tunnel tunnel-address http-port https-port adapters lists redis-logins",
        "State, logs and metrics": "state keep-keys log-* admin",
    },
    "analyze": {
        COMMON: "file control against namespace all-namespaces output",
        "Findings": "*-threshold suppress envoy analyzer list-analyzers",
        "Input": "recursive ignore-unknown render complete mesh-*",
    },
    "explain": {
        COMMON: "file control from through header verbose output",
        "Request and connection": "claims address protocol tls sni alpn peer client calls",
        "A single proxy": "mode labels namespace proxy-ip",
        "Mesh settings": "mesh-*",
    },
    "publish": {
        COMMON: "namespace password password-path no-password redirect-www output control",
        "Requests and certificate": "strip-prefix host-header cert key no-cert",
        "The change": "dry-run wait timeout force",
    },
    "rollout deploy": {
        COMMON: "build probe probe-rate timeout drain-timeout control",
        "Volumes": "*-volumes",
        "Docker Compose": "file project-* env-file profile pull no-deps",
    },
    "capture install": {
        COMMON: "proxy-uid dns exclude-*-ports dry-run",
        "Traffic to capture": "*-ports *-ranges *groups *-interfaces dns-servers loopback ipv6 drop-invalid",
        "Sidecar": "proxy-gid *-port",
        "TPROXY": "inbound-mode tproxy-*",
    },
}
"""For each command, its headings with the patterns of their flags. A flag belongs to the first pattern that matches."""


def group_options(command: str, options: Iterable[Any]) -> dict[str, list[Any]]:
    """The options of a command in ``SECTIONS`` by their headings, in the order of the help."""
    remaining = {max(option.opts, key=len).lstrip("-"): option for option in options}
    groups: dict[str, list[Any]] = {}
    for heading, patterns in {**SECTIONS[command], OTHER: "*"}.items():
        for pattern in patterns.split():
            for flag in [each for each in remaining if fnmatchcase(each, pattern)]:
                groups.setdefault(heading, []).append(remaining.pop(flag))
    return groups
