"""Converts the authentication policies and roles of Istio 1.4 to the kinds of `security.istio.io`. Pure.

Sources: ``authentication/v1alpha1/policy.proto`` and ``rbac/v1alpha1/rbac.proto`` of Istio.

If a ClusterRbacConfig enables roles, callers without a role are refused. The result is a policy that allows nothing,
and one policy for each role and its subjects. Otherwise roles have no effect, and a policy would refuse all other
callers.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import product
from typing import Any, Final

import attrs

from meshd.config.kinds.fields import freeze, look_up
from meshd.features.mixer.migration.conditions import SECURITY, exclude_tcp_ports, written_rule
from meshd.features.mixer.migration.results import (
    ConversionEffect,
    ConversionMessage,
    ConvertedResources,
    NotConvertible,
    OldResource,
    PlainResource,
    require_known,
)
from meshd.features.mixer.migration.selectors import MeshWorkloads, SelectedWorkloads

POLICY_FIELDS: Final = frozenset(
    {"targets", "peers", "peerIsOptional", "origins", "originIsOptional", "principalBinding"}
)
JWT_FIELDS: Final = frozenset({"issuer", "audiences", "jwksUri", "jwks", "jwtHeaders", "jwtParams", "triggerRules"})


@attrs.frozen
class Target:
    """Workloads, and the ports of them to which a policy applies; () means all."""

    selection: SelectedWorkloads
    ports: tuple[int, ...] = ()


def convert_policy(name: str, namespace: str, spec: Mapping[str, Any], workloads: MeshWorkloads) -> ConvertedResources:
    """The current resources for one policy. ``namespace`` is the root namespace for a MeshPolicy.

    Raises:
        NotConvertible: No current kind has the same effect.
    """
    require_known(spec.keys(), POLICY_FIELDS, "it has the unknown fields {}")
    converted = ConvertedResources()
    for target in _targets(spec, namespace, workloads):
        mode = {"mode": _mode(spec)}
        mtls: dict[str, Any] = {"mtls": mode}
        if target.ports:
            mtls = {"portLevelMtls": {str(port): mode for port in target.ports}}
        notes = ((ConversionEffect.DIFFERS, target.selection.reason),) if target.selection.reason else ()
        converted += ConvertedResources((target.selection.policy(SECURITY, "PeerAuthentication", name, mtls),), notes)
        if spec.get("origins"):
            converted += _tokens(name, spec, target, workloads)
    return converted


def _mode(spec: Mapping[str, Any]) -> str:
    peers = spec.get("peers") or []
    if not peers:
        return "DISABLE"
    if any("mtls" not in peer for peer in peers):
        raise NotConvertible("its peers do not use mutual TLS for authentication")
    mtls = peers[0]["mtls"] or {}
    optional = spec.get("peerIsOptional") or mtls.get("allowTls") or mtls.get("mode") == "PERMISSIVE"
    return "PERMISSIVE" if optional else "STRICT"


def _targets(spec: Mapping[str, Any], namespace: str, workloads: MeshWorkloads) -> Iterator[Target]:
    if not spec.get("targets"):
        yield Target(SelectedWorkloads(namespace))
    for target in spec.get("targets") or ():
        selection = workloads.of_service(target["name"], namespace)
        numbers = [port.get("number") for port in target.get("ports") or ()]
        if None in numbers:
            raise NotConvertible("it refers to a port by its name")
        yield Target(selection, tuple(workloads.workload_port(target["name"], namespace, number) for number in numbers))


def _tokens(name: str, spec: Mapping[str, Any], target: Target, workloads: MeshWorkloads) -> ConvertedResources:
    """Verifies tokens, and requires one in each request."""
    rules, operations = [], []
    for origin in spec["origins"]:
        jwt = origin.get("jwt") or {}
        require_known(jwt.keys(), JWT_FIELDS, "its tokens have the unknown fields {}")
        rule = {key: jwt[key] for key in ("issuer", "audiences", "jwksUri", "jwks") if jwt.get(key)}
        if jwt.get("jwtHeaders"):
            rule["fromHeaders"] = [{"name": header} for header in jwt["jwtHeaders"]]
        if jwt.get("jwtParams"):
            rule["fromParams"] = jwt["jwtParams"]
        rules.append({**rule, "forwardOriginalToken": True})
        operations += [*map(_operation, jwt.get("triggerRules") or [{}])]
    documents = [target.selection.policy(SECURITY, "RequestAuthentication", name, {"jwtRules": rules})]
    notes = []
    if any(operations):
        notes.append(
            (ConversionEffect.DIFFERS, "an invalid token is refused for every path, not only for the paths of the rule")
        )
    if not spec.get("originIsOptional"):
        listed = [{}] if {} in operations else operations
        ports = {"ports": [str(port) for port in target.ports]} if target.ports else {}
        opaque = workloads.opaque_ports(target.selection) or ()
        without_token = {"notRequestPrincipals": ["*"]}
        denials = [exclude_tcp_ports(written_rule(without_token, each | ports, []), opaque) for each in listed]
        documents.append(
            target.selection.policy(
                SECURITY, "AuthorizationPolicy", f"{name}-token", {"action": "DENY", "rules": denials}
            )
        )
        notes.append((ConversionEffect.DIFFERS, "a request without a token gets 403 instead of 401"))
    return ConvertedResources(tuple(documents), tuple(notes))


def _operation(trigger: Mapping[str, Any]) -> dict[str, Any]:
    """The paths that require a token."""
    operation = {}
    for field, name in (("includedPaths", "paths"), ("excludedPaths", "notPaths")):
        if trigger.get(field):
            operation[name] = [_path(each) for each in trigger[field]]
    return operation


def _path(match: Mapping[str, str]) -> str:
    if "regex" in match:
        raise NotConvertible("it selects paths with regular expressions")
    return match.get("exact") or (f"{match['prefix']}*" if "prefix" in match else f"*{match['suffix']}")


# Converts Istio 1.4's roles (``rbac.istio.io``) to AuthorizationPolicies.

OPERATION: Final = ("methods", "notMethods", "paths", "notPaths", "hosts", "notHosts", "ports", "notPorts")
SUBJECT: Final = {
    "names": "principals",
    "notNames": "notPrincipals",
    "namespaces": "namespaces",
    "notNamespaces": "notNamespaces",
    "ips": "ipBlocks",
    "notIps": "notIpBlocks",
}
PROPERTIES: Final = {
    "source.principal": "principals",
    "source.namespace": "namespaces",
    "source.ip": "ipBlocks",
    "request.auth.principal": "requestPrincipals",
}
MODES: Final = ("OFF", "ON", "ON_WITH_INCLUSION", "ON_WITH_EXCLUSION")
DRY_RUN: Final = {"istio.io/dry-run": "true"}


@attrs.frozen
class Scope:
    """The workloads for which roles are enabled."""

    everywhere: bool = False
    selections: tuple[SelectedWorkloads, ...] = ()
    """The listed workloads. With ``everywhere``, these are the exceptions."""

    def within(self, selection: SelectedWorkloads) -> Iterator[SelectedWorkloads]:
        """Those of some workloads for which roles are enabled."""
        in_namespace = [each for each in self.selections if each.namespace == selection.namespace]
        if self.everywhere:
            if not any(set(each.labels) <= set(selection.labels) for each in in_namespace):
                yield selection
            return
        for each in in_namespace:
            labels = {**dict(each.labels), **dict(selection.labels)}
            if all(labels[key] == value for key, value in each.labels):
                yield attrs.evolve(selection, labels=tuple(sorted(labels.items())))


def scope_of(spec: Mapping[str, Any], workloads: MeshWorkloads) -> Scope:
    """The scope of a ClusterRbacConfig.

    Raises:
        NotConvertible: It refers to services by patterns, or its mode is invalid.
    """
    value = spec.get("mode", "OFF")
    # YAML 1.1 reads ON without quotes as true. Ignoring it would allow all callers.
    mode = ("ON" if value else "OFF") if isinstance(value, bool) else value
    if mode not in MODES:
        raise NotConvertible(f"{mode!r} is not a valid mode: use {', '.join(MODES)}")
    side = {"ON_WITH_INCLUSION": "inclusion", "ON_WITH_EXCLUSION": "exclusion"}.get(mode, "")
    target = spec.get(side) or {}
    selections = [SelectedWorkloads(namespace) for namespace in target.get("namespaces") or ()]
    selections += [_workloads_of_host(host, "", workloads) for host in target.get("services") or ()]
    return Scope(mode in {"ON", "ON_WITH_EXCLUSION"}, tuple(selections))


def deny_callers_without_role(name: str, scope: Scope, workloads: MeshWorkloads) -> Iterator[PlainResource]:
    """Refuses callers without a role where roles are enabled, and no callers elsewhere."""
    if scope.everywhere:
        yield SelectedWorkloads(workloads.root_namespace).policy(
            SECURITY, "AuthorizationPolicy", f"{name}-roles-only", {}
        )
    for selection in scope.selections:
        suffix = "-".join(value for _, value in selection.labels)
        effect = "no-roles" if scope.everywhere else "roles-only"
        spec: dict[str, Any] = {"rules": [{}]} if scope.everywhere else {}
        yield selection.policy(SECURITY, "AuthorizationPolicy", "-".join(filter(None, (name, effect, suffix))), spec)


def convert_binding(
    binding: OldResource, role: OldResource | None, scope: Scope, workloads: MeshWorkloads
) -> ConvertedResources:
    """Allows the subjects of a role its operations.

    Raises:
        NotConvertible: An AuthorizationPolicy does not support a condition, or the role does not exist.
    """
    name, spec = binding.name, binding.spec
    rules = [*((role.spec.get("rules") or ()) if role is not None else ()), *(spec.get("actions") or ())]
    if not rules:
        raise NotConvertible("its role does not exist")
    by_selection: dict[SelectedWorkloads, list[dict[str, Any]]] = {}
    notes: list[tuple[ConversionEffect, str]] = []
    subjects = [_subject(each) for each in spec.get("subjects") or ()]
    for rule in rules:
        for wanted, operation, when in _role_operations(rule, binding.namespace, workloads):
            selections = list(dict.fromkeys(scope.within(wanted)))
            if not selections:
                note = f"roles are not enabled for {_describe_workloads(wanted)}, so it has no effect there"
                notes.append((ConversionEffect.NOTE, note))
            for selection in selections:
                by_selection.setdefault(selection, []).extend(
                    written_rule(source, operation, [*conditions, *when]) for source, conditions in subjects
                )
            if wanted.reason:
                notes.append((ConversionEffect.DIFFERS, wanted.reason))
    documents = []
    for index, (selection, allowed) in enumerate(by_selection.items()):
        document = selection.policy(
            SECURITY, "AuthorizationPolicy", name if not index else f"{name}-{index + 1}", {"rules": allowed}
        )
        if spec.get("mode") == "PERMISSIVE":
            document["metadata"]["annotations"] = DRY_RUN
        documents.append(document)
    return ConvertedResources(tuple(documents), tuple(dict.fromkeys(notes)))


def _describe_workloads(selection: SelectedWorkloads) -> str:
    labels = ", ".join(f"{key}={value}" for key, value in selection.labels)
    return f"{labels} of namespace {selection.namespace}" if labels else f"namespace {selection.namespace}"


def _role_operations(
    rule: Mapping[str, Any], namespace: str, workloads: MeshWorkloads
) -> Iterator[tuple[SelectedWorkloads, dict[str, Any], list[dict[str, Any]]]]:
    """The operations for each group of workloads, with their conditions."""
    require_known(rule.keys(), (*OPERATION, "services", "constraints"), "an AuthorizationPolicy does not support {}")
    operation = {name: [str(value) for value in rule[name]] for name in OPERATION if rule.get(name)}
    operation = {name: values for name, values in operation.items() if values != ["*"]}
    labels: list[list[tuple[str, str]]] = []
    when = []
    for constraint in rule.get("constraints") or ():
        key, values = constraint["key"], [str(value) for value in constraint["values"]]
        if key.startswith("destination.labels["):
            labels.append([(key[len("destination.labels[") : -1], value) for value in values])
        elif key == "destination.port":
            operation["ports"] = values
        elif key.startswith("request.headers[") or key == "destination.ip":
            when.append({"key": key, "values": values})
        else:
            raise NotConvertible(f"an AuthorizationPolicy does not support a condition on {key}")
    for host in rule.get("services") or ("*",):
        selection = _workloads_of_host(host, namespace, workloads)
        for chosen in product(*labels):
            yield attrs.evolve(selection, labels=tuple(sorted({*selection.labels, *chosen}))), operation, when


def _workloads_of_host(host: str, namespace: str, workloads: MeshWorkloads) -> SelectedWorkloads:
    """The workloads of ``details.default.svc.cluster.local``; ``*`` means every service of the role's namespace."""
    if host == "*" and namespace:
        return SelectedWorkloads(namespace)
    name, _, domain = host.partition(".")
    if "*" in host:
        raise NotConvertible(f"it refers to services by a pattern: {host}")
    return workloads.of_service(name, domain.partition(".")[0] or namespace)


def _subject(subject: Mapping[str, Any]) -> tuple[dict[str, Any], list[dict[str, Any]]]:
    """The subject of a role: a source, and conditions."""
    require_known(
        subject.keys(), (*SUBJECT, "user", "properties"), "an AuthorizationPolicy does not support {} of a subject"
    )
    source = {name: [*subject[field]] for field, name in SUBJECT.items() if subject.get(field)}
    if subject.get("user", "*") != "*":
        source["principals"] = [subject["user"]]
    when = []
    for key, value in (subject.get("properties") or {}).items():
        if key in PROPERTIES:
            source[PROPERTIES[key]] = [value]
        elif key.startswith(("request.headers[", "request.auth.")):
            when.append({"key": key, "values": [value]})
        else:
            raise NotConvertible(f"an AuthorizationPolicy does not support a condition on {key}")
    return source, when


# Converts the resources of ``authentication.istio.io`` and ``rbac.istio.io``.

RBAC_CONFIG_KINDS: Final = ("ClusterRbacConfig", "RbacConfig")
MALFORMED: Final = "it does not match the definition of this kind in Istio 1.4"
MALFORMED_ERRORS: Final = (KeyError, TypeError, AttributeError, ValueError)
"""No schema checks these kinds, so a field of the wrong type raises one of these."""
NO_CONFIG: Final = "there is no ClusterRbacConfig, which enables roles: the result assumes that roles are enabled"


class SecurityConverter:
    """Converts the resources.

    A resource that cannot be converted is reported as lost, because meshd does not read it.
    """

    def __init__(self, old: Sequence[OldResource], workloads: MeshWorkloads) -> None:
        self._old = old
        self._workloads = workloads
        self.documents: list[PlainResource] = []
        self.notes: list[ConversionMessage] = []

    def convert(self) -> None:
        """Converts all of them."""
        for each in self._old:
            if each.kind in {"Policy", "MeshPolicy"}:
                namespace = each.namespace if each.kind == "Policy" else self._workloads.root_namespace
                self._convert(each, partial(convert_policy, each.name, namespace, each.spec, self._workloads))
        configs = [each for each in self._old if each.kind in RBAC_CONFIG_KINDS]
        scope: Scope | None = Scope(everywhere=True)
        for each in configs:
            try:
                scope = scope_of(each.spec, self._workloads)
            except (NotConvertible, *MALFORMED_ERRORS) as error:
                scope, reason = None, error if isinstance(error, NotConvertible) else MALFORMED
                self._add_note(each, ConversionEffect.LOST, f"{reason}; roles are omitted, too")
            else:
                self.documents += deny_callers_without_role(each.name, scope, self._workloads)
        roles = {(each.namespace, each.name): each for each in self._old if each.kind == "ServiceRole"}
        used = set()
        for each in self._old:
            if each.kind != "ServiceRoleBinding" or scope is None:
                continue
            role_name = look_up(freeze(each.spec), "roleRef", "name") or each.spec.get("role")
            role = roles.get((each.namespace, str(role_name)))
            used.add(id(role))
            if not configs:
                self._add_note(each, ConversionEffect.DIFFERS, NO_CONFIG)
            self._convert(each, partial(convert_binding, each, role, scope, self._workloads))
        for role in roles.values():
            if id(role) not in used:
                self._add_note(
                    role, ConversionEffect.NOTE, "no subject has this role, so it has no effect and is omitted"
                )

    def _convert(self, old: OldResource, make: Callable[[], ConvertedResources]) -> None:
        try:
            converted = make()
        except NotConvertible as reason:
            self._add_note(old, ConversionEffect.LOST, str(reason))
        except MALFORMED_ERRORS:
            self._add_note(old, ConversionEffect.LOST, MALFORMED)
        else:
            self.documents += converted.documents
            self.notes += (old.note(effect, message) for effect, message in converted.notes)

    def _add_note(self, old: OldResource, effect: ConversionEffect, message: str) -> None:
        self.notes.append(old.note(effect, message))
