"""The unsupported parts of policies: those for waypoints, of Istio 1.4, of other products, and invalid ones. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final

import attrs

from meshd.config.kinds.fields import TRUE, Map, look_up, look_up_list, look_up_map, look_up_port, look_up_text
from meshd.config.kinds.mesh.config import OutboundTrafficPolicyMode
from meshd.config.kinds.mesh.installation import SETTINGS_PATHS, is_for_mesh
from meshd.config.kinds.networking.virtual_service import HTTPMatchRequest, HTTPRoute
from meshd.config.kinds.security import DRY_RUN, Action, AuthorizationPolicy
from meshd.config.model.ambient import SETTING
from meshd.config.model.gateway_api.annotations import GATEWAY_NAME
from meshd.config.model.gateway_api.infrastructure import OLD_NAME_LABEL
from meshd.config.model.hosts import DOMAIN, resolve, service_host
from meshd.config.model.resource import selector_labels
from meshd.config.model.unsupported.envoy_values import FIRST_ERROR_STATUS
from meshd.config.model.unsupported.parts import (
    INBOUND,
    OUTBOUND,
    POLICY_DIRECTIONS,
    UNKNOWN_HOSTS,
    Chains,
    Clusters,
    Routes,
    Selection,
    TrafficRefusal,
    UnsupportedPart,
    Workloads,
    refusal_name,
)
from meshd.config.model.unsupported.targets import SECTION_SEPARATOR, Targets, is_supported, references_of
from meshd.config.yaml.document import Document
from meshd.protocol.snapshot.matches import Direction

CONVERT_HINT: Final = "the output of `meshd convert`"
_HARMLESS_POLICY: Final = re.compile(
    r"RateLimit|BackendTraffic|BackendLB|DNS|^TLS|Health|Observability|Telemetry|Retry|Timeout|UpstreamSettings"
)
"""Parts of the names of attached kinds that do not decide about access."""


def can_refuse(document: Document) -> bool:
    """Whether a valid policy of a kind that decides about access could refuse a request."""
    policy = document.resource
    if not isinstance(policy, AuthorizationPolicy):
        return True
    harmless = policy.action is Action.AUDIT or (policy.action is not Action.ALLOW and not policy.rules)
    return not harmless and document.annotations.get(DRY_RUN, "") not in TRUE


def unsupported_targets(document: Document, targets: Targets) -> Iterator[UnsupportedPart]:
    """The targets of a policy that meshd does not support, or that only a waypoint serves."""
    for reference in references_of(document) if can_refuse(document) else ():
        path = ("spec", "targetRefs" if reference in document.resource.targetRefs else "targetRef")
        if not is_supported(reference):
            if selections := targets.possible_traffic(document.namespace, reference, tcp=_covers_tcp(document)):
                what = f"a policy for {reference.kind} {reference.name}"
                alternative = "a selector or a whole Gateway"
                yield UnsupportedPart(path, what, selections=tuple(selections), alternative=alternative)
        elif targets.is_for_waypoint(document.namespace, reference) and not targets.config.ambientOnSidecars:
            yield UnsupportedPart(
                path,
                f"the rules for the waypoint of {reference.kind} {reference.name}",
                selections=tuple(targets.behind_waypoint(document.namespace, reference)),
                alternative=f"a selector for the workloads, which need sidecars, or set {SETTING}",
            )


def _covers_tcp(document: Document) -> bool:
    return document.kind in ("AuthorizationPolicy", "AccessList")


def selected_gateway(document: Document) -> str:
    """The name of the Gateway whose proxies a valid policy selects by their label, or ""."""
    labels = selector_labels(document.resource)
    return labels.get(GATEWAY_NAME) or labels.get(OLD_NAME_LABEL) or ""


def gateway_refusals(document: Document, targets: Targets) -> Iterator[TrafficRefusal]:
    """The routes of a valid policy's Gateways, at proxies that serve them without getting the policy.

    No finding reports this, because it depends on the flags of a proxy.
    """
    names = [each.name for each in references_of(document) if each.kind == "Gateway" and is_supported(each)]
    for name in filter(None, (*names, selected_gateway(document))) if can_refuse(document) else ():
        reason = (
            f"this proxy does not get {document.key}, so it refuses the traffic of its Gateway: start it with "
            f"--namespace {document.namespace} --label {GATEWAY_NAME}={name}"
        )
        workloads = Workloads(document.namespace, gateway=name, unnamed=True)
        for attached in targets.attachments.traffic("Gateway", document.namespace, name):
            if _covers_tcp(document) or isinstance(attached.traffic, Routes):
                selection = Selection(workloads, frozenset({Direction.GATEWAY}), attached.traffic)
                yield TrafficRefusal(refusal_name(document), reason, selection)


def _refuses(rule: HTTPRoute) -> bool:
    """Whether a rule of a VirtualService answers with an error."""
    response = rule.directResponse
    return (response is not None and response.status >= FIRST_ERROR_STATUS) or bool(rule.fault and rule.fault.abort)


def enforceable_match(rule: HTTPRoute, match: HTTPMatchRequest | None) -> HTTPMatchRequest | None:
    """Conditions on pseudo-headers never match, so a rule with them would refuse nothing. They count as true."""
    if match is None or not _refuses(rule):
        return match
    return attrs.evolve(match, headers=Map({name: each for name, each in match.headers.items() if name[:1] != ":"}))


def unsupported_pseudo_headers(document: Document) -> Iterator[UnsupportedPart]:
    """Conditions on pseudo-headers in rules that refuse requests."""
    for index, rule in enumerate(document.resource.http):
        for match_index, match in enumerate(rule.match if _refuses(rule) else ()):
            for name in (each for each in match.headers if each.startswith(":")):
                path = ("spec", "http", index, "match", match_index, "headers", name)
                yield UnsupportedPart(path, f"the condition on {name}", alternative="uri, method, scheme or authority")


def unsupported_invalid_resource(document: Document, targets: Targets) -> Iterator[UnsupportedPart]:
    """The substitute for an invalid policy (``documents/substitute.py``)."""
    chains = Chains(tcp=_covers_tcp(document))
    yield UnsupportedPart(("spec",), "the policy", selections=targets.select(document, POLICY_DIRECTIONS, chains))


def unsupported_installation(document: Document, targets: Targets) -> Iterator[UnsupportedPart]:
    """An IstioOperator of the mesh that refuses unknown hosts, unless the mesh's own settings do this too."""
    if not is_for_mesh(document) and document.namespace != targets.config.rootNamespace:
        return
    paths = [(*prefix, "outboundTrafficPolicy", "mode") for prefix in reversed(SETTINGS_PATHS["mesh"])]
    path = next((each for each in paths if document.resource.get(*each)), paths[0])
    current_mode = targets.config.outboundTrafficPolicy.mode
    mode = document.resource.get(*path)
    is_unreadable = document.stands_in and mode not in (None, *OutboundTrafficPolicyMode)
    if (mode == "REGISTRY_ONLY" or is_unreadable) and current_mode is not OutboundTrafficPolicyMode.REGISTRY_ONLY:
        selections = tuple(Selection(Workloads(default_of="MeshConfig"), OUTBOUND, each) for each in UNKNOWN_HOSTS)
        yield UnsupportedPart(
            path, "REGISTRY_ONLY", selections=selections, alternative="the same setting in the ConfigMap istio"
        )


def unsupported_attached_policy(document: Document, targets: Targets) -> Iterator[UnsupportedPart]:
    """A policy of another product that is attached to a Gateway or a route that meshd serves."""
    selections: list[Selection] = []
    for reference in references_of(document):
        name, _, section = reference.name.partition(SECTION_SEPARATOR)
        attached = targets.attachments.traffic(reference.kind, document.namespace, name, section)
        selections += (selection for selection in attached if isinstance(selection.traffic, Routes))
    if selections:
        protects = not _HARMLESS_POLICY.search(document.kind)
        yield UnsupportedPart(("kind",), f"the kind {document.kind}", protects=protects, selections=tuple(selections))


def unsupported_authentication(document: Document, _targets: Targets) -> Iterator[UnsupportedPart]:
    """A Policy or MeshPolicy of Istio 1.4 that requires a token or mutual TLS."""
    spec = document.resource.get("spec")
    tokens = bool(look_up(spec, "origins")) and look_up(spec, "originIsOptional") is not True
    peers = look_up_list(spec, "peers") if look_up(spec, "peerIsOptional") is not True else ()
    if not tokens and not any("mtls" in look_up_map(each) and not _is_permissive(each["mtls"]) for each in peers):
        return
    workloads = Workloads("" if document.kind == "MeshPolicy" else document.namespace)
    selections = []
    for target in look_up_list(spec, "targets") or (None,):
        name = look_up_text(target, "name")
        host = service_host(name, document.namespace, DOMAIN) if name else ""
        for port in look_up_list(target, "ports") or (None,):
            clusters = Clusters(
                service=host,
                port=look_up_port(port, "number"),
                port_name=look_up_text(port, "name"),
                plaintext=not tokens,
            )
            # A policy for a gateway names the gateway's Service.
            selections.append(Selection(workloads, INBOUND, clusters))
    what = "the required token" if tokens else "the required mutual TLS"
    yield UnsupportedPart(("spec",), what, selections=tuple(selections), alternative=CONVERT_HINT)


def _is_permissive(settings: Any) -> bool:
    return look_up(settings, "mode") == "PERMISSIVE" or look_up(settings, "allowTls") is True


def unsupported_mixer_rule(document: Document, targets: Targets) -> Iterator[UnsupportedPart]:
    """A rule of Istio 1.4. Its handlers could refuse any request in its namespace."""
    selections = targets.select(document, POLICY_DIRECTIONS, Chains())
    yield UnsupportedPart(("spec",), "the rule (the feature `mixer` is missing)", selections=selections)


def unsupported_rollout(document: Document, _targets: Targets) -> Iterator[UnsupportedPart]:
    """A Rollout. Without it, a version that has failed would get requests again."""
    service = look_up_text(document.resource.get("spec", "service")) or document.name
    clusters = Clusters(service=resolve(service, document.namespace))
    selections = (Selection(Workloads(document.namespace), INBOUND, clusters),)
    yield UnsupportedPart(("spec",), "the release (the feature `rollouts` is missing)", selections=selections)


def unsupported_rbac(document: Document, _targets: Targets) -> Iterator[UnsupportedPart]:
    """A ClusterRbacConfig of Istio 1.4. It makes services refuse callers; ServiceRoles only allow callers again."""
    spec = document.resource.get("spec")
    mode = look_up(spec, "mode")
    # YAML 1.1 reads OFF without quotes as false.
    if mode in (None, False, "OFF") or look_up(spec, "enforcementMode") == "PERMISSIVE":
        return
    listed = look_up(
        spec, {"ON_WITH_INCLUSION": "inclusion", "ON_WITH_EXCLUSION": "exclusion"}.get(look_up_text(mode), "")
    )
    namespaces, services = (tuple(map(look_up_text, look_up_list(listed, name))) for name in ("namespaces", "services"))
    if mode == "ON_WITH_INCLUSION":
        parts = [(Workloads(each), Clusters()) for each in namespaces if each]
        parts += [(Workloads(), Clusters(service=each)) for each in services if each]
    else:
        parts = [(Workloads(excluded_namespaces=namespaces), Clusters(excluded_services=services))]
    selections = tuple(Selection(workloads, INBOUND, clusters) for workloads, clusters in parts)
    yield UnsupportedPart(("spec", "mode"), "the access control", selections=selections, alternative=CONVERT_HINT)
