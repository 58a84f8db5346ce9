"""A restrictive substitute for an invalid resource that could refuse requests and has no valid version. Pure.

The parts with errors must restrict access too: an ALLOW rule with an error matches nothing, a DENY or CUSTOM rule
matches as if the wrong part were missing, an unreadable mode of mutual TLS is STRICT, and a route with an error
refuses its requests. ``encryption.py`` and ``egress.py`` close what asks for TLS or limits outbound calls. Other kinds
stay plain data, and ``config/model/unsupported`` refuses all traffic that they select.

A selector with an error counts with the labels that it has. If it has no readable label, there is no substitute:
a typing error must not block a whole namespace. A target that meshd does not support remains in the substitute.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

import attrs

from meshd.config.documents import egress, encryption
from meshd.config.documents.repair import as_meant, texts_in, with_field_names
from meshd.config.extensions.registry import ACCESS_KINDS
from meshd.config.kinds.fields import FALSE, TRUE, Map, UntypedResource, freeze
from meshd.config.kinds.gateway_api.gateway import Gateway as KubernetesGateway
from meshd.config.kinds.gateway_api.gateway import ListenerSet
from meshd.config.kinds.gateway_api.routes import GRPCRoute, HTTPRoute
from meshd.config.kinds.kubernetes import ConfigMap
from meshd.config.kinds.mesh.reader import NAME, NAMESPACE
from meshd.config.kinds.networking.destination_rule import (
    DestinationRule,
    TrafficPolicy,
)
from meshd.config.kinds.networking.entries import Resolution, ServiceEntry
from meshd.config.kinds.networking.proxies import Gateway, Sidecar
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.problems import Level
from meshd.config.kinds.registry import (
    CORE,
    EXTENSIONS,
    GATEWAY_API,
    INGRESS,
    MESHD,
    MIXER,
    NETWORKING,
    SECURITY,
    UNSUPPORTED_PROTECTIONS,
    is_attached_kind,
)
from meshd.config.kinds.security import ALL_SPELLINGS, DRY_RUN, Action, AuthorizationPolicy
from meshd.config.model.unsupported.ingress import RefusalScope, annotation_scopes
from meshd.config.model.unsupported.invalid import CLOSED_TLS, SidecarRefusal
from meshd.config.model.unsupported.parts import ACCEPT_UNENFORCED, REFUSAL_BODY, REFUSAL_STATUS
from meshd.config.model.unsupported.targets import name_with_section
from meshd.config.validation.cost import LIMITS, check_cost
from meshd.config.validation.names import check_names, with_escaped_names
from meshd.config.validation.registry import validate_written
from meshd.config.validation.selectors import TARGETS
from meshd.config.yaml.document import Document, Key, Path
from meshd.config.yaml.loader import ENVELOPE, Loader, LoadResult
from meshd.config.yaml.positions import Positions
from meshd.features import FEATURES, load_part
from meshd.grouping import grouped
from meshd.text import similar_names

SELECTION_FIELDS: Final = ("selector", "targetRef", "targetRefs", "workloadSelector")
MATCHES_NOTHING: Final = {"to": [{"operation": {"ports": ["0"]}}]}
"""A rule that matches nothing, because no connection has port 0."""

_SELECTOR_NAMES: Final = (*SELECTION_FIELDS, "matchLabels", "workloadLabels", "labels")
_LENIENT_MODES: Final = ("UNSET", "PERMISSIVE", "DISABLE")
_REFUSING_RULE: Final = re.compile(
    r"'status': \[?'?[45][0-9][0-9]|'[eE]xternalAuth'|'[eE]xtensionRef'|: \[?'(?:https|HTTPS)'|: \[?'?443\b"
    # An injected fault protects nothing, unless it forbids all requests.
    r"|'abort': (?=.{0,80}\b40[13]\b)(?=.{0,80}\b100\b)"
)
"""Finds a route that refuses requests or leads to TLS in the ``repr`` of plain data, whose structure may be wrong."""

Spec = Mapping[str, Any]


def restrictive_policy(loader: Loader, loaded: LoadResult, *, strictest: bool = False) -> Document | None:
    """The substitute that applies until the operator corrects a resource; None if there is none."""
    key, value = loaded.key, loaded.value
    if key is None or value is None:
        return None
    annotations = _annotations(value)
    dry_run = key.kind == "AuthorizationPolicy" and annotations.get(DRY_RUN, "false") not in FALSE
    if dry_run or annotations.get(ACCEPT_UNENFORCED) in TRUE:
        return None
    kind = (key.group, key.kind)
    if kind == (CORE, "ConfigMap") and (key.namespace, key.name) == (NAMESPACE, NAME):
        return egress.settings_substitute(loader, loaded, strictest=strictest)
    if kind == (CORE, "ConfigMap"):
        return _nginx_settings(loaded, key, value)
    if kind not in _SUBSTITUTES and kind not in _UNTYPED_KINDS and not is_attached_kind(*kind):
        return None
    # Fields beside ``spec`` have the wrong indentation. ``labels`` belongs to the metadata.
    outside = {name: each for name, each in value.items() if name not in (*ENVELOPE, "spec", "labels")}
    misspelt = next(iter(similar_names("spec", map(str, outside), cutoff=0.7)), "")
    content = value["spec"] if "spec" in value else outside.pop(misspelt, None)
    written = {**outside, **_fields(content)}
    spec = _with_selection(written, key)
    if not spec and (spec is None or "spec" not in value):
        return None
    if kind in _ENCRYPTION_SUBSTITUTES and not strictest and (reduced := reduced_resource(loader, loaded)):
        return reduced
    if kind not in _SUBSTITUTES:
        return _untyped_substitute(loaded, spec) if _protects(key, spec, annotations) else None
    if strictest:
        last = [*_SUBSTITUTES[kind](spec, set())][-1:]
        return (_load_substitute(loader, loaded, last[0])[0] or loaded.document) if last else None
    return _typed_substitute(loader, loaded, key, spec)


def _with_selection(written: Spec, key: Key) -> Spec | None:
    """The content with its selector or targets in a valid form; None if it is unknown what it selects."""
    kind = (key.group, key.kind)
    if key.kind == "DestinationRule":
        # Its host limits the effect, so without a readable selector it counts for its own namespace.
        spec = _with_selector(written, key.kind)
        return {**written, "exportTo": ["."]} if spec is None or "targetRefs" in spec else spec
    if key.kind == "EgressPolicy":
        return written
    if key.group in (GATEWAY_API, INGRESS, MIXER) or kind in UNSUPPORTED_PROTECTIONS or kind in _ENCRYPTION_SUBSTITUTES:
        return written
    spec = _with_selector(written, key.kind)
    return egress.sidecar_content(spec) if spec and kind == (NETWORKING, "Sidecar") else spec


def strictest_substitute(document: Document, plain: Mapping[str, Any]) -> Document | None:
    """The substitute for a valid resource of which any part may fail; an equal document if it must stay as it is.

    ``plain`` is the result of ``as_object``.
    """
    rule = document.resource
    if isinstance(rule, DestinationRule):
        if rule.subsets:
            return attrs.evolve(document, resource=attrs.evolve(rule, subsets=()), stands_in=True)
        policy = rule.trafficPolicy
        has_tls = policy is not None and (policy.tls or any(each.tls for each in policy.portLevelSettings))
        # Without the rule, requests could be sent as plaintext.
        closed = attrs.evolve(rule, trafficPolicy=TrafficPolicy(tls=CLOSED_TLS))
        return attrs.evolve(document, resource=closed, stands_in=True) if has_tls else None
    if isinstance(rule, ServiceEntry):
        # Calls of an unknown host would pass through, without the TLS of its DestinationRule.
        empty = attrs.evolve(rule, resolution=Resolution.STATIC, endpoints=(), workloadSelector=None)
        return None if empty == rule else attrs.evolve(document, resource=empty, stands_in=True)
    if isinstance(rule, Gateway | KubernetesGateway | ListenerSet):
        # Its substitute would have the same ports and hosts, and so the same problem.
        return None
    if isinstance(rule, Sidecar) and (rule.egress or any(each.tls for each in rule.ingress)):
        # Under REGISTRY_ONLY, ``egress`` lists the only reachable hosts.
        return document
    if document.stands_in and isinstance(rule, UntypedResource):
        return document
    # JSON turns enums into plain text.
    value = json.loads(json.dumps(plain, default=str))
    if isinstance(rule, Sidecar) and rule.outboundTrafficPolicy is None:
        return None
    if isinstance(rule, Sidecar) and rule.outboundTrafficPolicy is not None:
        # Plain data lacks default values, and REGISTRY_ONLY is one.
        value["spec"]["outboundTrafficPolicy"] = {"mode": str(rule.outboundTrafficPolicy.mode)}
    marks = document.marks or Positions(0)
    loaded = LoadResult(document.origin, document, document.key, marks=marks, without_resource=document, value=value)
    # The substitute of a route of the Gateway API has no sign that it refuses requests.
    is_refusal = document.stands_in and document.key.group == GATEWAY_API
    return restrictive_policy(Loader(), loaded, strictest=True) or (document if is_refusal else None)


def _typed_substitute(loader: Loader, loaded: LoadResult, key: Key, spec: Spec) -> Document | None:
    """The first valid substitute. A bug that prevents all of them is raised, because access would be open."""
    bugs: list[Exception] = []

    def load(content: Spec) -> tuple[Document | None, set[Path]]:
        try:
            return _load_substitute(loader, loaded, content)
        except Exception as bug:  # noqa: BLE001
            loader.report_bug(bug, key)
            bugs.append(bug)
            return None, {("spec",)}

    _, error_paths = load(spec)
    bugs.clear()
    substitutes = (load(each)[0] for each in _SUBSTITUTES[key.group, key.kind](spec, error_paths))
    substitute = next(filter(None, substitutes), None)
    if substitute is None and bugs:
        raise bugs[-1]
    return substitute


def reduced_resource(loader: Loader, loaded: LoadResult) -> Document | None:
    """The substitute for a resource whose only errors are invalid names, or too many subsets.

    Only these parts fail. Without the resource, its TLS settings would be lost, too.
    """
    if loaded.document is None or loaded.value is None:
        return None
    excess = [each.path for each in check_cost(loaded.document, loaded.value)]
    if excess != [("spec", "subsets")] and (excess or not any(check_names(loaded.value))):
        return None
    value = with_escaped_names(loaded.value)
    if excess:
        del value["spec"]["subsets"][LIMITS.clusters :]
    document = loader.load_again(loaded, value).document
    if document is None:
        return None
    problems = validate_written(document, value, loader.without_certificate)
    return None if any(each.level is Level.ERROR for each in problems) else attrs.evolve(document, stands_in=True)


def _nginx_settings(loaded: LoadResult, key: Key, value: Mapping[str, Any]) -> Document | None:
    """The protections in an invalid ConfigMap of ingress-nginx. Its values may lack their quotes."""
    labels = Map({str(name): str(each) for name, each in _fields(value["metadata"].get("labels")).items()})
    data = {str(name): str(each) for name, each in _fields(value.get("data")).items()}
    keys = load_part("nginx", "protecting_settings")(key.name, labels, data) if "nginx" in FEATURES else ()
    resource = ConfigMap(Map({each: data[each] for each in keys}))
    return attrs.evolve(_untyped_substitute(loaded, {}), resource=resource, labels=labels) if keys else None


def _protects(key: Key, spec: Spec, annotations: Mapping[str, str]) -> bool:
    """Whether an invalid resource that stays plain data could refuse a request."""
    if key.kind == "Sidecar":
        return SidecarRefusal.of(freeze(spec)).refuses_calls
    if key.kind == "Ingress":
        return any(scope is not RefusalScope.NOTHING for _, scope in annotation_scopes(annotations))
    return (key.group, key.kind) in _UNTYPED_KINDS or "targetRefs" in spec


def _annotations(value: Mapping[str, Any]) -> dict[str, str]:
    return {str(name): _text(each) for name, each in _fields(value["metadata"].get("annotations")).items()}


def _untyped_substitute(loaded: LoadResult, spec: Spec) -> Document:
    key, value = loaded.key, loaded.value
    assert key is not None
    assert value is not None
    resource, annotations = UntypedResource(freeze({"spec": spec})), Map(_annotations(value))
    document = Document(key.kind, value["apiVersion"], key.namespace, key.name, resource, loaded.origin)
    return attrs.evolve(document, annotations=annotations, marks=loaded.marks, stands_in=True)


def _load_substitute(loader: Loader, loaded: LoadResult, spec: Spec) -> tuple[Document | None, set[Path]]:
    """The substitute with this content if it is valid, and the paths of its errors."""
    key, value = loaded.key, loaded.value
    assert key is not None
    assert value is not None
    metadata: dict[str, Any] = {"name": key.name, "namespace": key.namespace}
    if (spellings := _annotations(value).get(ALL_SPELLINGS)) is not None:
        metadata["annotations"] = {ALL_SPELLINGS: "false" if spellings in FALSE else "true"}
    reloaded = loader.load_again(
        loaded, {"apiVersion": value["apiVersion"], "kind": key.kind, "metadata": metadata, "spec": spec}
    )
    # The marks belong to the original document: they are correct for lines, but not for the presence of fields.
    document = reloaded.document and attrs.evolve(reloaded.document, marks=None)
    found = () if document is None else validate_written(document, reloaded.value)
    # It keeps the targets that meshd does not support, so that proxies refuse their traffic.
    problems = (each for each in found if each.path[:2] != ("spec", "targetRefs"))
    errors = (each.path for each in (*reloaded.problems, *problems) if each.level is Level.ERROR)
    error_paths = {path for path in errors if path[:1] != ("metadata",)}
    if error_paths or reloaded.document is None:
        return None, error_paths
    created = "" if loaded.without_resource is None else loaded.without_resource.creation_timestamp
    substitute = attrs.evolve(reloaded.document, stands_in=True, creation_timestamp=created)
    if isinstance(substitute.resource, KubernetesGateway) and (written := loaded.document or loaded.without_resource):
        # These decide whether the shared gateways serve it.
        substitute = attrs.evolve(substitute, annotations=written.annotations, status=written.status)
    return substitute, error_paths


def _fields(value: object) -> Mapping[str, Any]:
    return value if isinstance(value, dict) else {}


def _text(value: object) -> str:
    """A label or an annotation that may lack its quotes."""
    return str(value).lower() if isinstance(value, bool) else "" if value is None else str(value)


def _with_selector(spec: Spec, kind: str) -> Spec | None:
    """The content with a valid selector or valid targets; None if it has one that cannot be read."""
    names = [name for name in spec if similar_names(str(name), _SELECTOR_NAMES, cutoff=0.75)]
    given = [name for name in names if spec[name] not in (None, {}, [], {"matchLabels": {}}, {"labels": {}})]
    # More labels would select fewer workloads, so a field with a correct name counts alone.
    written = [spec[name] for name in [each for each in given if each in SELECTION_FIELDS] or given]
    rest = {name: each for name, each in spec.items() if name not in names}
    if not written:
        return rest
    listed = [one for each in written for one in (each if isinstance(each, list) else (each,))]
    has_references = any(name.startswith("target") for name in map(str, given))
    targets = [target for each in map(_fields, listed) if "kind" in each or has_references for target in _targets(each)]
    if targets:
        return {**rest, "targetRefs": targets}
    labels = dict(pair for each in listed if "kind" not in _fields(each) for pair in _labels(each))
    if not labels:
        return None
    if kind in ("EnvoyFilter", "Sidecar"):
        return {**rest, "workloadSelector": {"labels": labels}}
    return {**rest, "workloadSelector" if kind == "DestinationRule" else "selector": {"matchLabels": labels}}


def _targets(written: Spec) -> Iterator[Spec]:
    """A reference with the right group. A Gateway with another group could also be one of Istio."""
    kind, name = _text(written.get("kind")), _text(written.get("name"))
    if not name:
        return
    group = next((group for group, known in TARGETS if known == kind), GATEWAY_API)
    yield {"group": group, "kind": kind, "name": name_with_section(name, written.get("sectionName"))}
    if kind == "Gateway" and written.get("group") != GATEWAY_API:
        yield {"group": NETWORKING, "kind": kind, "name": name}


def _labels(selector: object, parent: str = "") -> Iterator[tuple[str, str]]:
    """The labels at any depth of a selector. Without one that has a wildcard, it selects more."""
    fields = _fields(selector)
    for name in ("matchLabels", "labels"):
        if labels := list(_labels(_unwrapped(fields[name]), name)) if name in fields else []:
            # A field beside them may be no label, and more labels would select fewer workloads.
            yield from labels
            return
    for name, each in fields.items():
        if isinstance(each, dict):
            yield from _labels(each, name)
        elif name in _SELECTOR_NAMES and parent not in ("matchLabels", "labels"):
            continue
        elif isinstance(value := _unwrapped(each), str | int | float) and "*" not in f"{name}{value}":
            yield str(name), _text(value)


def _unwrapped(value: object) -> object:
    return value[0] if isinstance(value, list) and len(value) == 1 else value


def _authorization_substitutes(spec: Spec, error_paths: set[Path]) -> Iterator[Spec]:
    """Possible substitutes for an AuthorizationPolicy; the first valid one is used."""
    selection = {name: spec[name] for name in SELECTION_FIELDS if name in spec}
    named = with_field_names(spec, AuthorizationPolicy)
    action = named.get("action") or "ALLOW"
    spelling = _text(_unwrapped(action)).upper()
    if spelling == "AUDIT" or (action in ("DENY", "CUSTOM") and not named.get("rules")):
        # Such policies never reject requests, with or without errors.
        return
    rule_paths = {path for path in error_paths if path[:2] == ("spec", "rules")}
    other_paths = {path for path in error_paths - rule_paths if path != ("spec",) and path[:2] != ("spec", "provider")}
    if action in ("ALLOW", "DENY", "CUSTOM") and not other_paths:
        rules = _rules(spec.get("rules"), rule_paths, allow=action == "ALLOW")
        if error_paths == rule_paths:
            yield {**spec, "rules": rules}
        elif action != "ALLOW":
            # The authorizer is not known.
            yield {**selection, "action": "DENY", "rules": rules}
    # A policy without rules denies nothing that another ALLOW policy allows.
    denies = similar_names(spelling, Action) != ["ALLOW"]
    yield {**selection, "action": "DENY", "rules": [{}]} if denies else selection


def _rules(rules: object, error_paths: set[Path], *, allow: bool) -> list[Any]:
    if not isinstance(rules, list) or ("spec", "rules") in error_paths:
        return [] if allow else [{}]
    invalid = grouped((int(index), tuple(rest)) for _, _, index, *rest in error_paths)
    if allow:
        return [MATCHES_NOTHING if index in invalid else rule for index, rule in enumerate(rules)]
    return [_widen_rule(rule, invalid[index]) if index in invalid else rule for index, rule in enumerate(rules)]


def _widen_rule(rule: object, error_paths: list[Path]) -> dict[Any, Any]:
    """A rule without its wrong parts."""
    if not isinstance(rule, dict) or () in error_paths:
        return {}
    conditions = {path[1] for path in error_paths if path[0] == "when" and len(path) > 1}
    removed = {path[0] for path in error_paths if path[0] != "when" or len(path) == 1}
    wider = {name: part for name, part in rule.items() if name not in removed}
    if wider.get("when"):
        wider["when"] = [each for index, each in enumerate(wider["when"]) if index not in conditions]
    return wider


def _mtls_substitutes(spec: Spec, _paths: set[Path]) -> Iterator[Spec]:
    """A PeerAuthentication in which every mode is STRICT unless it clearly is another one."""

    def mode(settings: object) -> dict[str, str]:
        written = _fields(settings).get("mode")
        return {"mode": written if written in _LENIENT_MODES else "STRICT"}

    selection = {"selector": spec["selector"]} if "selector" in spec else {}
    unset = set(spec) <= {"selector", "portLevelMtls"}
    default_mtls = {"mode": "UNSET"} if unset else mode(spec.get("mtls"))
    ports = {port: mode(each) for port, each in _fields(spec.get("portLevelMtls")).items()}
    has_unreadable_ports = bool(spec.get("portLevelMtls")) and not ports
    may_be_strict = has_unreadable_ports or "STRICT" in map(str.upper, texts_in(dict(spec)))
    if {"mode": "STRICT"} not in (default_mtls, *ports.values()) and not may_be_strict:
        return
    if ports:
        yield {**selection, "mtls": default_mtls, "portLevelMtls": ports}
    yield {**selection, "mtls": {"mode": "STRICT"}}


@attrs.frozen
class _RouteKind:
    """A kind of route: the names of its list of rules and of their conditions, and a rule that refuses requests."""

    resource: type
    field: str
    match: str
    refusal: Spec = Map()

    def substitutes(self, spec: Spec, error_paths: set[Path]) -> Iterator[Spec]:
        """For routes of which some protect requests: without them, a less specific route would serve these requests."""
        meant = as_meant(spec, self.resource)
        rules = _as_list(with_field_names(spec, self.resource).get(self.field))
        if not _REFUSING_RULE.search(repr((rules, meant.get(self.field)))):
            return

        def has_error(*steps: str | int) -> bool:
            return any(path[: len(steps) + 2] == ("spec", self.field, *steps) for path in error_paths)

        def refusing(index: int) -> Spec:
            conditions = None if has_error(index, self.match) else _fields(rules[index]).get(self.match)
            return {**self.refusal, self.match: conditions}

        if rules is spec.get(self.field):
            yield {
                **spec,
                self.field: [refusing(index) if has_error(index) else rule for index, rule in enumerate(rules)],
            }
        # An error outside the rules may have been meant to restrict any of them.
        scope = {name: meant[name] for name in _ROUTE_SCOPE if name in meant}
        if "exportTo" in meant:
            scope["exportTo"] = encryption.readable_exports(meant)
        yield {**scope, self.field: [refusing(index) for index in range(len(rules))]}
        # Validation sees the errors of a readable document only after those of its structure are gone.
        yield {**scope, self.field: [dict(self.refusal)]}


def _as_list(value: object) -> list[Any]:
    return value if isinstance(value, list) else [value]


_ROUTE_SCOPE: Final = ("hosts", "gateways", "parentRefs", "hostnames")
_DIRECT_REFUSAL: Final = {"directResponse": {"status": REFUSAL_STATUS, "body": {"string": REFUSAL_BODY}}}
_MIXER_SUBSTITUTES: Final = {
    (MIXER, "rule"): lambda spec, _paths: load_part("mixer", "rule_substitutes")(spec),
    (MIXER, "handler"): lambda spec, _paths: load_part("mixer", "handler_substitutes")(spec),
}
_ENCRYPTION_SUBSTITUTES: Final = {
    (NETWORKING, "DestinationRule"): encryption.rule_substitutes,
    (NETWORKING, "ServiceEntry"): encryption.entry_substitutes,
    (NETWORKING, "Gateway"): encryption.gateway_substitutes,
    (GATEWAY_API, "Gateway"): encryption.listener_substitutes,
    (GATEWAY_API, "ListenerSet"): encryption.listener_set_substitutes,
    (GATEWAY_API, "BackendTLSPolicy"): encryption.backend_substitutes,
}
_SUBSTITUTES: Final[Mapping[tuple[str, str], Callable[[Spec, set[Path]], Iterator[Spec]]]] = {
    (SECURITY, "AuthorizationPolicy"): _authorization_substitutes,
    (SECURITY, "PeerAuthentication"): _mtls_substitutes,
    (NETWORKING, "VirtualService"): _RouteKind(VirtualService, "http", "match", _DIRECT_REFUSAL).substitutes,
    (GATEWAY_API, "HTTPRoute"): _RouteKind(HTTPRoute, "rules", "matches").substitutes,
    (GATEWAY_API, "GRPCRoute"): _RouteKind(GRPCRoute, "rules", "matches").substitutes,
    (MESHD, "EgressPolicy"): egress.policy_substitutes,
    **_ENCRYPTION_SUBSTITUTES,
    **(_MIXER_SUBSTITUTES if "mixer" in FEATURES else {}),
}
_UNTYPED_KINDS: Final = frozenset(
    {
        (SECURITY, "RequestAuthentication"),
        *ACCESS_KINDS,
        (NETWORKING, "Sidecar"),
        (NETWORKING, "EnvoyFilter"),
        (EXTENSIONS, "WasmPlugin"),
        (EXTENSIONS, "TrafficExtension"),
        (INGRESS, "Ingress"),
        *UNSUPPORTED_PROTECTIONS,
    }
)
"""The kinds whose substitute is plain data."""
