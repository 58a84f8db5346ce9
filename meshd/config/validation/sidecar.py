"""Validates Sidecars. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from meshd.config.kinds.networking.proxies import (
    CaptureMode,
    IstioEgressListener,
    IstioIngressListener,
    OutboundTrafficPolicy,
    OutboundTrafficPolicyMode,
    ServerTLSmode,
    ServerTLSSettings,
    Sidecar,
    SidecarPort,
)
from meshd.config.kinds.problems import Problem, error, not_supported, warning, with_paths
from meshd.config.model.hosts import is_ip
from meshd.config.model.proxy import PROXY_PORTS
from meshd.config.validation import fields
from meshd.config.validation.destination_rule import check_connection_pool
from meshd.config.validation.gateway import check_server_tls
from meshd.config.validation.services import UNIX, check_labels_selector
from meshd.config.validation.virtual_service import check_destination
from meshd.config.yaml.document import Document, Path

_LOCAL = ("", "127.0.0.1", "0.0.0.0", "::1", "::")  # noqa: S104  Istio's forms; nothing is bound here
RESERVED_PORT = "MD0081"
_NOT_IN_SIDECARS = ("subjectAltNames", "httpsRedirect", "credentialName", "credentialNames", "tlsCertificates")


def validate(document: Document) -> Iterator[Problem]:
    """Istio's rules for a Sidecar."""
    sidecar: Sidecar = document.resource
    path: Path = ("spec",)
    yield from check_labels_selector(sidecar.workloadSelector, (*path, "workloadSelector"))
    if not (sidecar.egress or sidecar.ingress or sidecar.outboundTrafficPolicy or sidecar.inboundConnectionPool):
        yield error(
            path,
            "the Sidecar is empty: set egress, ingress, outboundTrafficPolicy or inboundConnectionPool",
            at_value=False,
        )
    ports: set[int] = set()
    for ingress_path, ingress in with_paths(sidecar.ingress, *path, "ingress"):
        yield from _check_ingress(ingress, ingress_path)
        if ingress.port.number in ports:
            yield error((*ingress_path, "port", "number"), f"port {ingress.port.number} appears twice")
        ports.add(ingress.port.number)
    if sidecar.inboundConnectionPool is not None:
        yield from check_connection_pool(sidecar.inboundConnectionPool, (*path, "inboundConnectionPool"))
    yield from _check_egress(sidecar.egress, (*path, "egress"), document.namespace)
    yield from fields.check_optional(_check_outbound, sidecar.outboundTrafficPolicy, (*path, "outboundTrafficPolicy"))


def _check_not_proxy_port(listener: IstioIngressListener | IstioEgressListener, path: Path) -> Iterator[Problem]:
    """The port of a listener must not be a port of the proxy itself."""
    port = listener.port
    if port is not None and port.number in PROXY_PORTS and listener.captureMode is CaptureMode.NONE:
        reason = f"the proxy itself listens on port {port.number}, so it ignores this listener: use another port"
        yield warning((*path, "port", "number"), reason, code=RESERVED_PORT)


def _check_bind(bind: str, path: Path) -> Iterator[Problem]:
    if bind and not is_ip(bind):
        yield error(path, f'"{bind}" is not a valid IP address')


def _check_ingress(listener: IstioIngressListener, path: Path) -> Iterator[Problem]:
    port = listener.port
    yield from _check_not_proxy_port(listener, path)
    yield from _check_sidecar_port(port, (*path, "port"))
    yield from fields.check_port(port.number, (*path, "port", "number"))
    yield from _check_bind(listener.bind, (*path, "bind"))
    yield from _check_default_endpoint(listener.defaultEndpoint, (*path, "defaultEndpoint"))
    if listener.tls is not None:
        yield from _check_tls(listener.tls, (*path, "tls"))
        if fields.parse_protocol_name(port.protocol) not in fields.TLS:
            reason = (
                f"{port.protocol or 'a port without a protocol'} cannot have TLS settings: write protocol HTTPS or TLS"
            )
            yield error((*path, "tls"), reason, at_value=False)
    if listener.connectionPool is not None:
        pool_path = (*path, "connectionPool")
        yield from check_connection_pool(listener.connectionPool, pool_path)
        if listener.connectionPool.http is not None and fields.parse_protocol_name(port.protocol) not in fields.HTTP:
            yield warning(
                (*pool_path, "http"),
                f"port {port.number} is not HTTP ({port.protocol or 'no protocol'}): only tcp has an effect",
            )


def _check_sidecar_port(port: SidecarPort, path: Path) -> Iterator[Problem]:
    if port.name and not fields.LABEL.fullmatch(port.name):
        yield error((*path, "name"), f'"{port.name}" is not a valid port name')
    yield from fields.check_protocol(port.protocol, (*path, "protocol"))
    if port.targetPort:
        yield error((*path, "targetPort"), "a Sidecar has no targetPort: remove it")


def _check_default_endpoint(text: str, path: Path) -> Iterator[Problem]:
    if not text:
        return
    if text.startswith(UNIX):
        yield from fields.check_socket_path(text, path)
        reason = "meshd does not support applications on Unix sockets yet: requests to this port fail"
        yield not_supported(path, reason)
        return
    host, colon, port = text.rpartition(":")
    bare = host[1:-1] if host.startswith("[") and host.endswith("]") else host
    if not colon or bare not in _LOCAL or (":" in host and bare == host):
        yield error(
            path,
            f'"{text}" is not an address of the workload: 127.0.0.1:PORT, 0.0.0.0:PORT, [::1]:PORT, [::]:PORT or unix://PATH',
        )
    else:
        yield from fields.check_port_text(port, path)


def _check_tls(tls: ServerTLSSettings, path: Path) -> Iterator[Problem]:
    for name in _NOT_IN_SIDECARS:
        if getattr(tls, name):
            yield error((*path, name), f"{name} is not supported for a Sidecar: use files")
    if tls.mode in (ServerTLSmode.ISTIO_MUTUAL, ServerTLSmode.AUTO_PASSTHROUGH):
        yield error((*path, "mode"), f"a Sidecar listener does not support {tls.mode}: use SIMPLE or MUTUAL")
    yield from check_server_tls(tls, path)


def _check_egress(listeners: Sequence[IstioEgressListener], path: Path, namespace: str) -> Iterator[Problem]:
    taken: set[int | str] = set()
    for index, listener in enumerate(listeners):
        listener_path = (*path, index)
        if listener.port is None:
            if index != len(listeners) - 1:
                yield error(
                    listener_path,
                    "a listener without a port gets the traffic that no other listener matches: move it to the end",
                    at_value=False,
                )
            yield from _check_bind(listener.bind, (*listener_path, "bind"))
        else:
            yield from _check_egress_port(listener, listener.port, listener_path)
            port_or_bind = listener.port.number or listener.bind
            if port_or_bind in taken:
                yield error(
                    (*listener_path, "port", "number"),
                    f"two listeners have {f'port {port_or_bind}' if port_or_bind else 'the same socket'}",
                )
            taken.add(port_or_bind)
        yield from _check_egress_hosts(listener.hosts, (*listener_path, "hosts"), namespace)


def _check_egress_port(listener: IstioEgressListener, port: SidecarPort, path: Path) -> Iterator[Problem]:
    yield from _check_not_proxy_port(listener, path)
    yield from _check_sidecar_port(port, (*path, "port"))
    if port.number:
        yield from fields.check_port(port.number, (*path, "port", "number"))
        yield from _check_bind(listener.bind, (*path, "bind"))
        return
    if not listener.bind.startswith(UNIX):
        yield error((*path, "port"), "port 0 needs a Unix socket as bind: unix:///path/to/socket", at_value=False)
    else:
        yield from fields.check_socket_path(listener.bind, (*path, "bind"))
        reason = "meshd does not support listeners on Unix sockets yet: it ignores this one"
        yield not_supported((*path, "bind"), reason)
    if listener.captureMode is CaptureMode.IPTABLES:
        yield error((*path, "captureMode"), "traffic to a Unix socket cannot be captured: use DEFAULT or NONE")


def _check_egress_hosts(hosts: Sequence[str], path: Path, namespace: str) -> Iterator[Problem]:
    if not hosts:
        yield error(path, 'there are no hosts; "*/*" matches all services, "~/*" none')
    seen: dict[str, set[str]] = {}
    for item_path, text in with_paths(hosts, *path):
        yield from fields.check_scoped_host(text, item_path, sidecar=True)
        host_namespace, slash, name = text.partition("/")
        if not slash or host_namespace.startswith("~"):
            continue
        seen_hosts = seen.setdefault(namespace if host_namespace == "." else host_namespace, set())
        if seen_hosts and (name in seen_hosts or "*" in seen_hosts or name == "*"):
            yield warning(item_path, f'"{text}" appears twice, or another entry includes it', at_value=True)
        seen_hosts.add(name)
    if "*" in seen.get("*", ()) and len(seen) > 1:
        yield warning(path, '"*/*" matches all services: remove the other entries')


def _check_outbound(policy: OutboundTrafficPolicy, path: Path) -> Iterator[Problem]:
    proxy = policy.egressProxy
    if proxy is None:
        return
    proxy_path = (*path, "egressProxy")
    if policy.mode is not OutboundTrafficPolicyMode.ALLOW_ANY:
        yield error(proxy_path, "an egressProxy needs mode: ALLOW_ANY", at_value=False)
        return
    yield from check_destination(proxy, proxy_path)
    if proxy.host.startswith("*"):
        yield error((*proxy_path, "host"), f'"{proxy.host}" is a wildcard: write one host')
    if proxy.port is None:
        yield error(proxy_path, "the egressProxy needs a port: port: {number: ...}", at_value=False)
