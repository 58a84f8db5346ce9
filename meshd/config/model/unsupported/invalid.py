"""What the substitute for an invalid resource refuses (``documents/substitute.py``), as traffic and in words. Pure.

The words are derived from the content of the substitute, which is also all that the compiler gets.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import attrs

from meshd.config.extensions.egress_policy import EgressPolicy
from meshd.config.kinds.fields import UntypedResource, look_up, look_up_list, look_up_map, look_up_port, look_up_text
from meshd.config.kinds.gateway_api.gateway import BackendTLSPolicy, ListenerSet
from meshd.config.kinds.gateway_api.gateway import Gateway as KubernetesGateway
from meshd.config.kinds.kubernetes import ConfigMap
from meshd.config.kinds.mesh.config import MeshConfig, OutboundTrafficPolicyMode
from meshd.config.kinds.networking.destination_rule import ClientTLSmode, ClientTLSSettings, DestinationRule
from meshd.config.kinds.networking.entries import ServiceEntry
from meshd.config.kinds.networking.proxies import Gateway, Port, Server
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.registry import GATEWAY_API
from meshd.config.kinds.security import Action, AuthorizationPolicy, PeerAuthentication
from meshd.config.model.gateway_api.listeners import closed_tls, is_substitute
from meshd.config.model.resource import NOBODY
from meshd.config.model.unsupported.parts import (
    INBOUND,
    OUTBOUND,
    REFUSAL_BODY,
    UNKNOWN_HOSTS,
    Chains,
    Clusters,
    Selection,
    UnsupportedPart,
    Workloads,
)
from meshd.config.model.unsupported.targets import Targets
from meshd.config.yaml.document import Document
from meshd.text import first_names, printable

CLOSED_TLS: Final = ClientTLSSettings(ClientTLSmode.SIMPLE, subjectAltNames=(NOBODY,), sni=NOBODY)

_MAX_NAMES: Final = 3
_VALID_PARTS: Final = "only its valid parts apply"


def is_closed(tls: ClientTLSSettings | None) -> bool:
    """Whether these are the TLS settings of a substitute."""
    return tls is not None and tls.sni == NOBODY


@attrs.frozen
class SidecarRefusal:
    """The traffic that is refused in place of an invalid Sidecar."""

    has_host_list: bool
    """Whether it lists the hosts that workloads may call. A mistake may hide any of them, so all are refused."""
    limits_egress: bool | None
    """None if the mesh's ``outboundTrafficPolicy`` decides. With ``ALLOW_ANY``, the list of hosts refuses nothing."""
    tls_ports: tuple[int, ...]
    """The inbound ports that ask for TLS; 0 for an unreadable one, which may be any."""

    @classmethod
    def of(cls, spec: Any) -> SidecarRefusal:
        """From the frozen content of the substitute."""
        policy = look_up(spec, "outboundTrafficPolicy")
        has_proxy = look_up(policy, "egressProxy") is not None
        limits_egress = None if policy is None else has_proxy or look_up(policy, "mode") != "ALLOW_ANY"
        ports = []
        for listener in look_up_list(spec, "ingress"):
            protocol = look_up_text(listener, "port", "protocol").upper()
            if look_up(listener, "tls") is not None or protocol in ("HTTPS", "TLS"):
                ports.append(look_up_port(listener, "port", "number"))
        return cls(bool(look_up(spec, "egress")), limits_egress, tuple(dict.fromkeys(ports)))

    @property
    def refuses_calls(self) -> bool:
        """Whether any call may be refused."""
        return self.limits_egress is not False or bool(self.tls_ports)

    def selections(self, workloads: Workloads, config: MeshConfig) -> Iterator[Selection]:
        """The traffic."""
        limits_egress = _is_registry_only(config) if self.limits_egress is None else self.limits_egress
        if limits_egress:
            yield from (Selection(workloads, OUTBOUND, clusters) for clusters in UNKNOWN_HOSTS)
        if limits_egress and self.has_host_list:
            yield Selection(workloads, OUTBOUND, Clusters())
        yield from (Selection(workloads, INBOUND, Chains(port=port)) for port in self.tls_ports)

    def describe(self) -> str:
        """The same in words."""
        parts = []
        if self.tls_ports:
            ports = "any port" if 0 in self.tls_ports else f"port {first_names(map(str, self.tls_ports), _MAX_NAMES)}"
            parts.append(f"the requests that they get at {ports}")
        if self.limits_egress is not False:
            calls = "all their outbound calls" if self.has_host_list else "their calls of unknown hosts"
            parts.append(calls if self.limits_egress else f"{calls} if the mesh has REGISTRY_ONLY")
        return f"the sidecars that it selects refuse {', and '.join(parts)}"


def _is_registry_only(config: MeshConfig) -> bool:
    return config.outboundTrafficPolicy.mode is OutboundTrafficPolicyMode.REGISTRY_ONLY


def unsupported_sidecar(document: Document, targets: Targets) -> Iterator[UnsupportedPart]:
    """The substitute for an invalid Sidecar."""
    spec = document.resource.get("spec")
    if labels := look_up_map(spec, "workloadSelector", "labels"):
        # The selector of a Sidecar counts only in its own namespace, also in the root namespace.
        workloads = Workloads(document.namespace, tuple(sorted(labels.items())))
    else:
        namespace = "" if document.namespace == targets.config.rootNamespace else document.namespace
        workloads = Workloads(namespace, default_of="Sidecar")
    selections = tuple(SidecarRefusal.of(spec).selections(workloads, targets.config))
    yield UnsupportedPart(("spec",), "the Sidecar", selections=selections)


def describe_substitute(document: Document) -> str:
    """What proxies do until the resource is corrected."""
    resource = document.resource
    if isinstance(resource, UntypedResource) and document.kind == "Sidecar":
        return SidecarRefusal.of(resource.get("spec")).describe()
    if isinstance(resource, UntypedResource) and document.kind == "IstioOperator":
        return "its settings do not apply, and sidecars refuse calls of unknown hosts if it has REGISTRY_ONLY"
    if isinstance(resource, ConfigMap) and resource.mesh is not None:
        refusal = ", and sidecars refuse calls of unknown hosts" if _is_registry_only(resource.mesh) else ""
        return f"only its valid settings apply{refusal}"
    if isinstance(resource, DestinationRule | BackendTLSPolicy | ServiceEntry | Gateway):
        return printable(_describe_closed_hosts(resource)) or _VALID_PARTS
    if isinstance(resource, KubernetesGateway | ListenerSet):
        return printable(_describe_listeners(resource)) if is_substitute(document) else _VALID_PARTS
    if isinstance(resource, UntypedResource | ConfigMap):
        return "proxies deny every request that it might cover"
    return _describe_rules(document)


def _describe_closed_hosts(resource: DestinationRule | BackendTLSPolicy | ServiceEntry | Gateway) -> str:
    """Empty for a resource that has only lost invalid names, subsets or its exports."""
    if isinstance(resource, DestinationRule):
        if resource.trafficPolicy is None or not is_closed(resource.trafficPolicy.tls):
            return ""
        return f"the proxies that would use its trafficPolicy refuse all calls of {resource.host}"
    if isinstance(resource, BackendTLSPolicy):
        if resource.validation.hostname != NOBODY:
            return ""
        targets = first_names(dict.fromkeys(target.name for target in resource.targetRefs), _MAX_NAMES)
        return f"proxies refuse the calls of {targets} that it would encrypt"
    if isinstance(resource, ServiceEntry):
        if resource.endpoints or resource.workloadSelector or resource.resolution != "STATIC":
            return ""
        ports = first_names((str(port.number) for port in resource.ports), _MAX_NAMES)
        return f"it gives {first_names(resource.hosts, _MAX_NAMES)} no endpoints at port {ports}, so these calls fail"
    return _describe_servers(resource)


def _describe_servers(gateway: Gateway) -> str:
    effects = []
    for server in gateway.servers:
        if server.tls is None or not (server.tls.httpsRedirect or NOBODY in server.tls.subjectAltNames):
            return ""
        action = "only redirects to HTTPS" if server.tls.httpsRedirect else "accepts no client"
        effects.append(f"port {server.port.number} {action} for {first_names(server.hosts, _MAX_NAMES)}")
    return first_names(effects, _MAX_NAMES)


def _describe_listeners(owner: KubernetesGateway | ListenerSet) -> str:
    servers = []
    for listener in owner.listeners:
        if tls := closed_tls(listener):
            servers.append(Server(Port(listener.port, listener.protocol, ""), (listener.hostname or "*",), tls=tls))
    effects = ["it serves no route", _describe_servers(Gateway(tuple(servers)))]
    if isinstance(owner, KubernetesGateway) and owner.allowedListeners:
        effects.append("its ListenerSets are closed too")
    return "; ".join(filter(None, effects))


def _describe_rules(document: Document) -> str:
    resource = document.resource
    if isinstance(resource, AuthorizationPolicy):
        if resource.action is Action.ALLOW:
            return "its invalid rules allow nothing, so proxies deny every request that no valid rule allows"
        return "its rules apply without their invalid conditions, so they match every request that they might cover"
    if isinstance(resource, EgressPolicy):
        return f"it allows no workload to call {resource.host}"
    if isinstance(resource, PeerAuthentication):
        return "proxies require mutual TLS wherever its mode is STRICT or unreadable"
    if isinstance(resource, VirtualService) and REFUSAL_BODY not in repr(resource.http):
        return _VALID_PARTS
    if isinstance(resource, VirtualService) or document.key.group == GATEWAY_API:
        return "proxies deny every request that an invalid rule might match"
    return "proxies deny every request that its invalid parts might cover"
