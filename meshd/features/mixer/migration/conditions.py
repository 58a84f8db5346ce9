"""Converts simple conditions on requests into rules of an AuthorizationPolicy. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from meshd.features.mixer.migration.expressions import Comparison, Condition
from meshd.features.mixer.migration.results import NotConvertible

SECURITY: Final = "security.istio.io/v1"

SOURCE: Final = {
    "source.account": "serviceAccounts",
    "source.principal": "principals",
    "source.user": "principals",
    "source.namespace": "namespaces",
    "source.ip": "ipBlocks",
    "origin.ip": "remoteIpBlocks",
    "request.auth.principal": "requestPrincipals",
}
OPERATION: Final = {
    "request.method": "methods",
    "request.url_path": "paths",
    "request.host": "hosts",
    "destination.port": "ports",
}
WHEN: Final = {
    "request.path": "request.headers[:path]",
    "request.scheme": "request.headers[:scheme]",
    "request.useragent": "request.headers[user-agent]",
    "request.referer": "request.headers[referer]",
    "request.api_key": "request.headers[x-api-key]",
    "request.auth.audiences": "request.auth.audiences",
    "request.auth.presenter": "request.auth.presenter",
    "connection.requested_server_name": "connection.sni",
}
ADDRESSES: Final = frozenset({"source.ip", "origin.ip"})
CONNECTION_ATTRIBUTES: Final = frozenset({*SOURCE, "connection.mtls", "destination.port"} - {"request.auth.principal"})
"""Attributes that are known without HTTP."""


def rule_of(conditions: Iterable[Condition]) -> dict[str, Any]:
    """A rule that matches if all conditions are true.

    Raises:
        NotConvertible: An AuthorizationPolicy does not support one of them.
    """
    source: dict[str, list[str]] = {}
    operation: dict[str, list[str]] = {}
    when: list[dict[str, Any]] = []
    for condition in conditions:
        name = condition.attribute
        if name == "connection.mtls":
            _add_field(source, "principals", ["*"], holds=condition.holds == (condition.values in {("true",), ()}))
        elif name in SOURCE:
            _add_field(source, SOURCE[name], _values(condition), holds=condition.holds)
        elif name in OPERATION:
            _add_field(operation, OPERATION[name], _values(condition), holds=condition.holds)
        else:
            when.append({"key": _key(name), "values" if condition.holds else "notValues": _values(condition)})
    if "serviceAccounts" in source and any(name.lower().endswith(("principals", "namespaces")) for name in source):
        raise NotConvertible("it uses both the labels and the identity of a caller")
    return written_rule(source, operation, when)


def written_rule(source: Mapping[str, Any], operation: Mapping[str, Any], when: list[Any]) -> dict[str, Any]:
    """A rule of an AuthorizationPolicy, without its empty parts."""
    parts = {"from": source and [{"source": source}], "to": operation and [{"operation": operation}], "when": when}
    return {name: part for name, part in parts.items() if part}


def _key(attribute: str) -> str:
    if attribute.startswith(("request.headers[", "request.auth.claims[")):
        return attribute
    if attribute not in WHEN:
        raise NotConvertible(f"an AuthorizationPolicy does not support {attribute}")
    return WHEN[attribute]


def _add_field(fields: dict[str, list[str]], name: str, values: list[str], *, holds: bool) -> None:
    """A field. It can have one positive condition, and any number of negative ones."""
    name = name if holds else f"not{name[0].upper()}{name[1:]}"
    if name not in fields:
        fields[name] = values
    elif not holds:
        fields[name] += values
    elif fields[name] == ["*"] or values == ["*"]:
        # If the attribute must have a value, it also exists.
        fields[name] = fields[name] if values == ["*"] else values
    else:
        raise NotConvertible(f"it has two conditions on {name}")


def _values(condition: Condition) -> list[str]:
    if condition.comparison is Comparison.PRESENT:
        return ["*"]
    if condition.attribute in ADDRESSES and condition.comparison is not Comparison.EQUAL:
        raise NotConvertible("it compares an address as text")
    if any("*" in (value[:1], value[-1:]) for value in condition.values):
        raise NotConvertible("it compares with a literal *, which is a wildcard in an AuthorizationPolicy")
    if not all(condition.values):
        raise NotConvertible("an AuthorizationPolicy does not support empty values")
    before, after = {Comparison.PREFIX: ("", "*"), Comparison.SUFFIX: ("*", "")}.get(condition.comparison, ("", ""))
    return [f"{before}{value}{after}" for value in condition.values]


def needs_http(conditions: Iterable[Condition]) -> bool:
    """Whether some condition needs data of a request."""
    return any(condition.attribute not in CONNECTION_ATTRIBUTES for condition in conditions)


def exclude_tcp_ports(rule: dict[str, Any], ports: Iterable[int]) -> dict[str, Any]:
    """A DENY rule that does not apply to connections without HTTP. Otherwise it would refuse all of them."""
    numbers = set(map(str, ports))
    operation = rule["to"][0]["operation"] if "to" in rule else {}
    if not numbers or "ports" in operation:
        return rule
    operation = {**operation, "notPorts": sorted(numbers.union(operation.get("notPorts", ())))}
    return written_rule(rule["from"][0]["source"] if "from" in rule else {}, operation, rule.get("when", []))
