"""The substitutes for invalid resources without which a call could be sent or accepted as plaintext. Pure.

Each is a resource of the same kind, for the same hosts and workloads. So it has the visibility and the priority that
the valid resource would have, and affects no other traffic. Each function yields its best candidate first.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from itertools import product
from typing import Any, Final

from meshd.config.documents.repair import UNREADABLE, as_meant, field_types
from meshd.config.kinds.gateway_api.gateway import BackendTLSPolicy, ListenerSet
from meshd.config.kinds.gateway_api.gateway import Gateway as KubernetesGateway
from meshd.config.kinds.networking.destination_rule import DestinationRule
from meshd.config.kinds.networking.entries import ServiceEntry
from meshd.config.kinds.networking.proxies import Gateway
from meshd.config.kinds.problems import Problem, any_error
from meshd.config.kinds.registry import CORE, NETWORKING
from meshd.config.model.gateway_api.tls import TERMINATE_MODE
from meshd.config.model.hosts import is_ip
from meshd.config.model.resource import NOBODY
from meshd.config.validation import fields
from meshd.config.validation.gateway_fields import check_gateway_host
from meshd.config.validation.selectors import check_export_to
from meshd.config.yaml.document import Path

Spec = Mapping[str, Any]

_PRIVATE: Final = (".",)
_TLS_MODE: Final = re.compile(r"(?i)'mode': \[?'(?:simple|mutual|istio_mutual)'")
"""Finds it in the ``repr`` of plain data, at any depth."""
_TLS_PROTOCOLS: Final = frozenset({"HTTPS", "TLS"})
_HTTPS_PORT: Final = 443
_TARGET_GROUPS: Final = {"Service": CORE, "ServiceEntry": NETWORKING}
_URL_PARTS: Final = re.compile(r"^[a-z]+://|:[0-9]+(?:/.*)?$|/$")
_CLOSED_POLICY: Final = {"tls": {"mode": "SIMPLE", "sni": NOBODY, "subjectAltNames": [NOBODY]}}


def rule_substitutes(spec: Spec, _paths: set[Path]) -> Iterator[Spec]:
    """For a DestinationRule that may ask for TLS: a rule with which no call reaches its host."""
    meant = as_meant(spec, DestinationRule)
    has_tls_mode = _TLS_MODE.search(repr(spec))
    if not meant.get("host") or not (has_tls_mode or any(map(_asks_for_tls, _policies(meant)))):
        return
    closed = {"host": _host(meant["host"]), "trafficPolicy": _CLOSED_POLICY}
    scope = {"exportTo": readable_exports(meant)}
    if "workloadSelector" in meant:
        scope = {"exportTo": list(_PRIVATE), "workloadSelector": meant["workloadSelector"]}
    # With its subsets, a route to one of them gets the same reason.
    names = dict.fromkeys(subset["name"] for subset in meant.get("subsets", ()) if subset.get("name"))
    yield {**closed, **scope, "subsets": [{"name": name, "trafficPolicy": _CLOSED_POLICY} for name in names]}
    yield {**closed, **scope}
    yield {**closed, "exportTo": list(_PRIVATE)}


def _policies(rule: Spec) -> Iterator[Spec]:
    for owner in (rule, *rule.get("subsets", ())):
        policy = owner.get("trafficPolicy", {})
        yield policy
        yield from policy.get("portLevelSettings", ())


def _asks_for_tls(policy: Spec) -> bool:
    return policy is UNREADABLE or ("tls" in policy and policy["tls"].get("mode") != "DISABLE")


def _host(text: str) -> str:
    return _URL_PARTS.sub("", text.strip())


def _is_valid(problems: Iterator[Problem]) -> bool:
    return not any_error(list(problems))


def readable_exports(meant: Spec) -> list[str]:
    """The namespaces that can be read. An unreadable one counts as the resource's own."""
    namespaces: list[str] = []
    for namespace in meant.get("exportTo", ()):
        is_valid = namespace and _is_valid(check_export_to([namespace], (), "", none_allowed=True))
        namespaces += [namespace] if is_valid else _PRIVATE
    return ["*"] if "*" in namespaces else list(dict.fromkeys(namespaces))


def entry_substitutes(spec: Spec, _paths: set[Path]) -> Iterator[Spec]:
    """For a ServiceEntry: its hosts without endpoints. Calls of an unknown host would get no TLS from a DestinationRule.

    Ports to which the application itself sends TLS need no substitute.
    """
    meant = as_meant(spec, ServiceEntry)
    hosts = [_host(host) for host in meant.get("hosts", ()) if host]
    hosts = [host for host in hosts if _is_valid(fields.check_wildcard_host(host, ()))]
    addresses = meant.get("addresses", [])
    ports = {}
    for port in meant.get("ports", ()):
        protocol = (port.get("protocol") or "").upper()
        if _is_port(port.get("number")) and protocol not in _TLS_PROTOCOLS:
            # An unreadable protocol is detected, so that the port still serves other hosts.
            known = protocol if _is_valid(fields.check_protocol(protocol, ())) else ""
            ports[port["number"]] = {"number": port["number"], "name": f"port-{port['number']}", "protocol": known}
    closed = {"hosts": list(dict.fromkeys(hosts)), "resolution": "STATIC", "exportTo": readable_exports(meant)}
    if ports:
        yield {**closed, "ports": list(ports.values()), "addresses": addresses}
    # Without its addresses, a port for TCP would take the connections to all others.
    if by_host := [port for port in ports.values() if fields.parse_protocol_name(port["protocol"]) in fields.HTTP]:
        yield {**closed, "ports": by_host}


def _is_port(number: int | None) -> bool:
    return number is not None and _is_valid(fields.check_port(number, ()))


def backend_substitutes(spec: Spec, _paths: set[Path]) -> Iterator[Spec]:
    """For a BackendTLSPolicy: a policy with which no call reaches its targets."""
    references = {}
    for target in as_meant(spec, BackendTLSPolicy).get("targetRefs", ()):
        name, section = target.get("name"), target.get("sectionName") or ""
        section = section if fields.LABEL.fullmatch(section) else None
        kinds = [target["kind"]] if target.get("kind") in _TARGET_GROUPS else list(_TARGET_GROUPS)
        for kind in kinds if name else ():
            references[kind, name, section] = {
                "group": _TARGET_GROUPS[kind],
                "kind": kind,
                "name": name,
                "sectionName": section,
            }
    if references:
        validation = {"hostname": NOBODY, "wellKnownCACertificates": "System"}
        yield {"targetRefs": list(references.values()), "validation": validation}


def gateway_substitutes(spec: Spec, _paths: set[Path]) -> Iterator[Spec]:
    """For a Gateway of Istio: its redirects to HTTPS, and servers for TLS that accept no client.

    Otherwise, a less specific server of another Gateway would get their requests.
    """
    meant = as_meant(spec, Gateway)
    selector = meant.get("selector", {})
    may_be_misspelt = "selector" not in meant and not spec.keys() <= field_types(Gateway).keys()
    if selector is None or None in selector.values() or may_be_misspelt:
        # With fewer labels, it could select the gateways of other teams.
        return
    servers = [_closed_server(server, index) for index, server in enumerate(meant.get("servers", ()))]
    if any(servers):
        yield {"selector": selector, "servers": list(filter(None, servers))}


def _closed_server(server: Spec, index: int) -> Spec | None:
    port, tls, bind = server.get("port", {}), server.get("tls"), server.get("bind", "")
    protocol = (port.get("protocol") or "").upper()
    hosts = [host for host in server.get("hosts", ()) if host and _is_valid(fields.check_scoped_host(host, ()))]
    if not (hosts and _is_port(port.get("number"))) or bind is None or (bind and not is_ip(bind)):
        return None
    if protocol not in _TLS_PROTOCOLS and tls in (None, {"httpsRedirect": False}):
        return None
    is_plaintext = fields.parse_protocol_name(protocol) in fields.HTTP or "httpsRedirect" in (tls or ())
    if protocol not in _TLS_PROTOCOLS and is_plaintext:
        protocol, tls = "HTTP", {"httpsRedirect": True}
    else:
        protocol, tls = "HTTPS", {"mode": "ISTIO_MUTUAL", "subjectAltNames": [NOBODY]}
    closed_port = {"number": port["number"], "name": f"invalid-{index}", "protocol": protocol}
    return {"port": closed_port, "hosts": hosts, "bind": bind, "tls": tls}


def listener_substitutes(spec: Spec, _paths: set[Path]) -> Iterator[Spec]:
    """For a Gateway of the Gateway API that may ask for TLS: its listeners, which ``gateway_api/listeners.py`` closes.

    Otherwise, a less specific listener of another Gateway would get their requests.
    """
    meant = as_meant(spec, KubernetesGateway)
    listeners = _closed_listeners(meant)
    # Its ListenerSets may ask for TLS, and are closed only if it exists.
    allowed = meant.get("allowedListeners")
    if not (allowed or (listeners and _has_tls_listener(meant))):
        return
    # These select the gateways that serve it.
    services = [address for address in meant.get("addresses", ()) if address.get("type") == "Hostname"]
    closed = {
        "gatewayClassName": meant.get("gatewayClassName"),
        "listeners": listeners,
        "addresses": [{"type": "Hostname", "value": address.get("value")} for address in services],
    }
    yield {**closed, "allowedListeners": allowed}
    yield {**closed, "allowedListeners": {"namespaces": {"from": "Same"}}}


def listener_set_substitutes(spec: Spec, _paths: set[Path]) -> Iterator[Spec]:
    """The same for a ListenerSet."""
    meant = as_meant(spec, ListenerSet)
    listeners = _closed_listeners(meant)
    if listeners and _has_tls_listener(meant):
        parent = {field: meant.get("parentRef", {}).get(field) for field in ("name", "namespace")}
        yield {"parentRef": parent, "listeners": listeners}
        yield {"parentRef": {"name": parent["name"]}, "listeners": listeners}


def _has_tls_listener(meant: Spec) -> bool:
    listeners = meant.get("listeners", ())
    return any(
        "tls" in listener or (listener.get("protocol") or "").upper() in _TLS_PROTOCOLS for listener in listeners
    )


def _listener_protocols(meant: Spec) -> dict[tuple[int, str | None], str]:
    """By each readable port and host."""
    places: dict[tuple[int, str | None], str] = {}
    for listener in meant.get("listeners", ()):
        port, protocol = listener.get("port"), (listener.get("protocol") or "").upper()
        host = _host(listener["hostname"] or "").lower() if "hostname" in listener else None
        if host == "*":
            host = None
        if not _is_port(port) or (host is not None and not (host and _is_valid(check_gateway_host(host, ())))):
            continue
        # At another port, HTTP with `tls` is rather Istio's way to write a redirect.
        if protocol in _TLS_PROTOCOLS or ("tls" in listener and (protocol != "HTTP" or port == _HTTPS_PORT)):
            places[port, host] = "HTTPS"
        elif protocol not in {"TCP", "UDP"}:
            places.setdefault((port, host), "HTTP")
    return places


def _closed_listeners(meant: Spec) -> list[Spec]:
    places = _listener_protocols(meant)
    # A listener for all hosts usually has the redirects for those with TLS.
    tls_hosts = [host for (_, host), protocol in places.items() if protocol == "HTTPS"]
    plain_ports = [port for (port, host), protocol in places.items() if protocol == "HTTP" and host is None]
    for place in product(plain_ports, tls_hosts):
        places.setdefault(place, "HTTP")
    listeners: list[Spec] = []
    for index, ((port, host), protocol) in enumerate(places.items()):
        tls = {"tls": {"options": {TERMINATE_MODE: "ISTIO_MUTUAL"}}} if protocol == "HTTPS" else {}
        listeners.append({"name": f"{index}.{NOBODY}", "port": port, "protocol": protocol, "hostname": host, **tls})
    return listeners
