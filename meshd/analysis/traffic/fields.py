"""The headers and claims that the rules of a mesh compare, and that proxies therefore record. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

import attrs

from meshd.config.kinds.fields import StringMatch
from meshd.config.kinds.networking.virtual_service import HTTPMatchRequest, VirtualService
from meshd.config.kinds.security import Condition, JWTRule, Source
from meshd.config.model.mesh import Mesh
from meshd.config.model.resource import NamedResource
from meshd.masking import is_secret_name, secret_names_in

ISSUER: Final = "iss"
SUBJECT: Final = "sub"

_HEADER: Final = re.compile(r"request\.headers\[([^\]]+)\]")
_CLAIM: Final = re.compile(r"(?:request\.auth\.claims|@request\.auth\.claims)(?:\[([^\]]+)\]|\.([\w.-]+))")
_POLICY_KINDS: Final = ("RateLimit", "AccessList", "HeaderPolicy", "Quota", "Password", "Adapter")
"""The kinds of meshd whose rules compare requests."""


@attrs.frozen
class ComparedParts:
    """The names of the compared headers and claims."""

    headers: frozenset[str] = frozenset()
    claims: frozenset[str] = frozenset()

    @classmethod
    def of(cls, *meshes: Mesh) -> ComparedParts:
        """The parts that the rules of at least one mesh compare."""
        return cls.of_rules(*(rule for mesh in meshes for rule in comparing_rules(mesh)))

    @classmethod
    def of_rules(cls, *rules: NamedResource[Any]) -> ComparedParts:
        """The parts that these rules compare."""
        keys = {key for rule in rules for node in walk_objects(rule.resource) for key in _compared_keys(node)}
        headers = (match[1].lower() for match in map(_HEADER.fullmatch, keys) if match)
        claims = (match[1] or match[2] for match in map(_CLAIM.fullmatch, keys) if match)
        # The record has the method, the path and the host.
        return cls(frozenset(each for each in headers if each[0] != ":" and each != "host"), frozenset(claims))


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


def _compared_keys(node: object) -> Iterator[str]:
    """What one object of a rule compares, as the keys of a policy's conditions."""
    issuer, subject = f"request.auth.claims[{ISSUER}]", f"request.auth.claims[{SUBJECT}]"
    if isinstance(node, HTTPMatchRequest):
        names = (*node.headers, *node.withoutHeaders)
        yield from (name if _CLAIM.fullmatch(name) else f"request.headers[{name}]" for name in names)
    elif isinstance(node, Condition):
        yield subject if node.key == "request.auth.principal" else node.key
    elif isinstance(node, Source):
        yield from (issuer, subject) if node.requestPrincipals or node.notRequestPrincipals else ()
    elif isinstance(node, JWTRule):
        yield issuer
    elif isinstance(headers := getattr(node, "headers", None), Mapping):
        yield from (f"request.headers[{name}]" for name, each in headers.items() if isinstance(each, StringMatch))


def walk_objects(value: Any) -> Iterator[object]:
    """All objects in a resource."""
    if isinstance(value, Mapping):
        for each in value.values():
            yield from walk_objects(each)
    elif isinstance(value, tuple):
        for each in value:
            yield from walk_objects(each)
    elif attrs.has(type(value)):
        yield value
        for field in attrs.fields(type(value)):
            yield from walk_objects(getattr(value, field.name))
