"""The parts of requests that the rules of a mesh compare: headers, claims, query parameters and paths. Pure.

Each part has examples: for each condition, a text that matches it. So a comparison can find out whether a part that is
not recorded matters.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

import attrs

from meshd.analysis.traffic.examples import ANY_TEXT, example_of_match, example_of_pattern
from meshd.config.kinds.fields import StringMatch
from meshd.config.kinds.networking.virtual_service import HTTPMatchRequest, VirtualService
from meshd.config.kinds.security import AuthorizationPolicy, Condition, JWTRule, Operation, Source
from meshd.config.model.mesh import Mesh
from meshd.config.model.resource import NamedResource
from meshd.masking import is_secret_name, secret_names_in

Examples = Mapping[str, tuple[str, ...]]
"""Examples by the name of the part."""

ISSUER: Final = "iss"
SUBJECT: Final = "sub"

_HEADER: Final = re.compile(r"request\.headers\[([^\]]+)\]")
_CLAIM: Final = re.compile(r"(?:request\.auth\.claims|@request\.auth\.claims)(?:\[([^\]]+)\]|\.([\w.-]+))")
_ADDRESSES: Final = "the addresses of callers"
_UNRECORDED_KINDS: Final = {
    "AccessList": "the addresses and keys of callers",
    "Adapter": "the decisions of its code",
    "Password": "the passwords of callers",
    "Quota": "the number of requests of each customer",
    "RateLimit": "the request rates over time",
    "RequestAuthentication": "the signatures and lifetimes of tokens",
    "EnvoyFilter": "the decisions of its filters",
    "WasmPlugin": "the decisions of its code",
}
_POLICY_KINDS: Final = ("RateLimit", "AccessList", "HeaderPolicy", "Quota", "Password", "Adapter")
"""The kinds of meshd whose rules compare requests."""


@attrs.frozen
class ComparedParts:
    """All compared parts."""

    headers: Examples = attrs.field(factory=dict)
    claims: Examples = attrs.field(factory=dict)
    queries: Examples = attrs.field(factory=dict)
    paths: tuple[str, ...] = ()
    secrets: frozenset[str] = frozenset()
    """See ``secret_names_of``."""

    @classmethod
    def of(cls, *meshes: Mesh) -> ComparedParts:
        """The parts that the rules of at least one mesh compare."""
        rules = [rule for mesh in meshes for rule in comparing_rules(mesh)]
        return attrs.evolve(cls.of_rules(*rules), secrets=secret_names_of(*rules))

    @classmethod
    def of_rules(cls, *rules: NamedResource[Any]) -> ComparedParts:
        """The parts that these rules compare."""
        collector = _Collector()
        for rule in rules:
            collector.collect(rule.resource)
        headers, claims, queries = map(_freeze_examples, (collector.headers, collector.claims, collector.queries))
        return cls(headers, claims, queries, tuple(collector.paths))


def comparing_rules(mesh: Mesh) -> tuple[NamedResource[Any], ...]:
    """The rules that may compare parts of requests."""
    policies = (each for kind in _POLICY_KINDS for each in mesh.extensions if each.kind == kind)
    return (*mesh.virtual_services, *mesh.authorization_policies, *mesh.request_authentications, *policies)


def secret_names_of(*rules: NamedResource[Any]) -> frozenset[str]:
    """The headers and parameters that are secret only because these rules compare them, or set them to a token."""
    # Most routes set no header, and a large mesh has thousands of them.
    resources = [rule.resource for rule in rules if rule.kind != "VirtualService" or _sets_headers(rule.resource)]
    return frozenset(name for name in secret_names_in(resources) if not is_secret_name(name))


def _sets_headers(service: VirtualService) -> bool:
    return any(rule.headers or any(each.headers for each in rule.route) for rule in service.http)


def unrecorded_inputs(kind: str, resource: object) -> Iterator[str]:
    """What the result of a resource depends on, although neither a record nor an example can stand for it."""
    if kind in _UNRECORDED_KINDS:
        yield _UNRECORDED_KINDS[kind]
    for node in _walk_objects(resource):
        if isinstance(node, Source):
            if node.ipBlocks or node.notIpBlocks or node.remoteIpBlocks or node.notRemoteIpBlocks:
                yield _ADDRESSES
        elif isinstance(node, Condition) and node.key.endswith((".ip", ".sni")):
            yield f"the values of {node.key}"
        elif isinstance(node, Operation) and (node.hosts or node.notHosts):
            yield "the exact Host headers"
        elif isinstance(node, HTTPMatchRequest) and (node.sourceLabels or node.authority is not None):
            yield "the labels of callers" if node.sourceLabels else "the exact Host headers"
        elif isinstance(node, AuthorizationPolicy) and node.provider is not None:
            yield "the responses of the authorizer"


@attrs.define
class _Collector:
    """The parts found so far. The keys of the inner mappings are the examples, in their order."""

    headers: dict[str, dict[str, None]] = attrs.field(factory=dict)
    claims: dict[str, dict[str, None]] = attrs.field(factory=dict)
    queries: dict[str, dict[str, None]] = attrs.field(factory=dict)
    paths: dict[str, None] = attrs.field(factory=dict)

    def collect(self, resource: object) -> None:
        for node in _walk_objects(resource):
            if isinstance(node, HTTPMatchRequest):
                self._add_match(node)
            elif isinstance(node, Condition):
                self._add_condition(node)
            elif isinstance(node, Operation):
                self._add_paths(example_of_pattern(text) for text in (*node.paths, *node.notPaths))
            elif isinstance(node, Source):
                for text in (*node.requestPrincipals, *node.notRequestPrincipals):
                    issuer, _, subject = text.rpartition("/")
                    _add_example(self.claims, ISSUER, example_of_pattern(issuer))
                    _add_example(self.claims, SUBJECT, example_of_pattern(subject))
            elif isinstance(node, JWTRule):
                _add_example(self.claims, ISSUER, node.issuer)
            else:
                self._add_other_rule(node)

    def _add_match(self, match: HTTPMatchRequest) -> None:
        for name, condition in (*match.headers.items(), *match.withoutHeaders.items()):
            claim = _CLAIM.fullmatch(name)
            if claim is not None:
                _add_example(self.claims, claim[1] or claim[2], example_of_match(condition))
            else:
                _add_example(self.headers, name.lower(), example_of_match(condition))
        for name, condition in match.queryParams.items():
            _add_example(self.queries, name, example_of_match(condition))
        if match.uri is not None:
            self._add_paths([example_of_match(match.uri)])

    def _add_condition(self, condition: Condition) -> None:
        header, claim = _HEADER.fullmatch(condition.key), _CLAIM.fullmatch(condition.key)
        for text in (*condition.values, *condition.notValues):
            if header is not None:
                _add_example(self.headers, header[1].lower(), example_of_pattern(text))
            elif claim is not None:
                _add_example(self.claims, claim[1] or claim[2], example_of_pattern(text))
            elif condition.key == "request.auth.principal":
                _add_example(self.claims, SUBJECT, example_of_pattern(text.rpartition("/")[2]))

    def _add_other_rule(self, node: object) -> None:
        """Rules of other kinds, which have headers and paths in fields with these names."""
        headers = getattr(node, "headers", None)
        if isinstance(headers, Mapping):
            for name, condition in headers.items():
                if isinstance(condition, StringMatch):
                    _add_example(self.headers, name.lower(), example_of_match(condition))

    def _add_paths(self, paths: Any) -> None:
        for path in paths:
            if path.startswith("/"):
                self.paths.setdefault(path)


def _freeze_examples(part: dict[str, dict[str, None]]) -> Examples:
    return {name: tuple(texts) for name, texts in part.items()}


def _add_example(part: dict[str, dict[str, None]], name: str, example: str) -> None:
    if name.startswith(":") or name == "host":
        # The record has the method, the path and the host.
        return
    part.setdefault(name, {}).setdefault(example or ANY_TEXT)


def _walk_objects(value: Any) -> Iterator[object]:
    """All objects in a resource."""
    if isinstance(value, Mapping):
        for each in value.values():
            yield from _walk_objects(each)
    elif isinstance(value, tuple):
        for each in value:
            yield from _walk_objects(each)
    elif attrs.has(type(value)):
        yield value
        for field in attrs.fields(type(value)):
            yield from _walk_objects(getattr(value, field.name))
