"""The nested parts of resources that several analyzers check, each with its path. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from meshd.config.kinds.networking.virtual_service import HTTPMatchRequest, VirtualService
from meshd.config.kinds.problems import with_paths
from meshd.config.kinds.security import AuthorizationPolicy, Operation, Source
from meshd.config.model.hosts import MESH
from meshd.config.yaml.document import Path


def field_values(value: object, path: Path, *names: str) -> Iterator[tuple[Path, str]]:
    """The texts in these lists of the object at a path."""
    return (each for name in names for each in with_paths(getattr(value, name), *path, name))


def is_for_sidecars(service: VirtualService) -> bool:
    """Whether sidecars apply a VirtualService. Gateways may apply it, too."""
    return not service.gateways or MESH in service.gateways


def http_matches(service: VirtualService) -> Iterator[tuple[Path, HTTPMatchRequest]]:
    """The matches of all http rules."""
    for path, route in with_paths(service.http, "spec", "http"):
        yield from with_paths(route.match, *path, "match")


def policy_sources(policy: AuthorizationPolicy) -> Iterator[tuple[Path, Source]]:
    """The sources of all rules."""
    for path, rule in with_paths(policy.rules, "spec", "rules"):
        yield from (((*path, "from", at, "source"), each.source) for at, each in enumerate(rule.from_) if each.source)


def policy_operations(policy: AuthorizationPolicy) -> Iterator[tuple[Path, Operation]]:
    """The operations of all rules."""
    for path, rule in with_paths(policy.rules, "spec", "rules"):
        yield from (
            ((*path, "to", at, "operation"), each.operation) for at, each in enumerate(rule.to) if each.operation
        )
