"""EnvoyFilters whose patches have no effect or depend on the order in which they are applied. Pure.

Source: Istio's ``analyzers/envoyfilter``, and its page about IST0178.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of
from meshd.config.kinds.fields import look_up
from meshd.config.kinds.problems import Problem, error, warning
from meshd.config.kinds.registry import NETWORKING
from meshd.config.kinds.security import AuthorizationPolicy
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Document, Path

RELATIVE = "IST0151"
REPLACE = "IST0152"
ADD = "IST0153"
REMOVE = "IST0154"
RELATIVE_WITH_VERSION = "IST0155"
CLEARS_ROUTE = "IST0178"

ROUTES: Final = frozenset({"ROUTE_CONFIGURATION", "HTTP_ROUTE"})
REPLACEABLE: Final = frozenset({"HTTP_FILTER", "NETWORK_FILTER", "VIRTUAL_HOST"})

ADDING: Final = frozenset({"ADD", "INSERT_FIRST", "INSERT_BEFORE", "INSERT_AFTER"})
SIDECARS: Final = frozenset({"SIDECAR_INBOUND", "SIDECAR_OUTBOUND"})


def patches(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds operations that have no effect on their target, and relative operations without a priority."""
    versioned: set[tuple[str, str]] = set()
    # In the order in which they are written. Otherwise invalid resources would come last.
    for document in sorted(facts.kind("EnvoyFilter", NETWORKING), key=lambda each: each.origin):
        yield from findings_of(document, _patches(document, versioned))


def _patches(document: Document, versioned: set[tuple[str, str]]) -> Iterator[Problem]:
    """``versioned``: names of filters that an earlier patch changes for one proxy version only."""
    listed = document.resource.get("spec", "configPatches")
    for index, patch in enumerate(listed if isinstance(listed, tuple) else ()):
        if look_up(patch, "patch") is None:
            return
        name = _filter_name(patch)
        yield from _operation(document, patch, ("spec", "configPatches", index), versioned=name in versioned)
        if look_up(patch, "match", "proxy", "proxyVersion"):
            versioned.add(name)


def _filter_name(patch: Any) -> tuple[str, str]:
    """The filter that a patch changes: the name that it writes, or else the name that it matches.

    Istio treats a written name and a matched name as different.
    """
    value = look_up(patch, "patch", "value")
    written = look_up(value, "name")
    if written is not None:
        return str(written), ""
    found = look_up(patch, "match", "listener", "filterChain", "filter", "name") if value else None
    return "", str(found or "")


def _operation(document: Document, patch: Any, path: Path, *, versioned: bool) -> Iterator[Problem]:
    operation, target = look_up(patch, "patch", "operation"), look_up(patch, "applyTo")
    where: Path = (*path, "patch", "operation")
    match operation:
        case "ADD":
            if target in ROUTES:
                yield error(where, "ADD has no effect for ROUTE_CONFIGURATION and HTTP_ROUTE: use MERGE", code=ADD)
            return
        case "REMOVE":
            if target in ROUTES:
                yield error(where, "REMOVE has no effect for ROUTE_CONFIGURATION and HTTP_ROUTE", code=REMOVE)
                return
        case "REPLACE":
            if target not in REPLACEABLE:
                message = "REPLACE has an effect only for HTTP_FILTER, NETWORK_FILTER and VIRTUAL_HOST"
                yield error(where, message, code=REPLACE)
                return
        case "INSERT_BEFORE" | "INSERT_AFTER":
            pass
        case _:
            return
    if document.resource.get("spec", "priority"):
        return
    if versioned:
        message = (
            "this relative operation has no priority, and other patches change the same filter for some proxy versions"
        )
        yield warning(where, f"{message}: it may not be applied during an upgrade", code=RELATIVE_WITH_VERSION)
    else:
        message = "this relative operation has no priority, so its effect depends on the order of the EnvoyFilters"
        yield warning(where, f"{message}: set spec.priority, or use INSERT_FIRST or ADD", code=RELATIVE)


def route_caches(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds filters for gateways that can move a request to another route, past the policies of its route."""
    policy = next((each for each in facts.all(AuthorizationPolicy) if _is_for_route(each.resource)), None)
    if policy is None:
        return
    message = (
        "this filter may change a request so that it takes another route than the one for which "
        f"{policy.key} authorized it"
    )
    for document in facts.kind("EnvoyFilter", NETWORKING):
        listed = document.resource.get("spec", "configPatches")
        for index, patch in enumerate(listed if isinstance(listed, tuple) else ()):
            added = look_up(patch, "applyTo") == "HTTP_FILTER" and look_up(patch, "patch", "operation") in ADDING
            if added and look_up(patch, "match", "context") not in SIDECARS:
                problem = warning(("spec", "configPatches", index), message, code=CLEARS_ROUTE)
                yield from findings_of(document, (problem,))
                break


def _is_for_route(policy: AuthorizationPolicy) -> bool:
    targets = (*policy.targetRefs, *((policy.targetRef,) if policy.targetRef is not None else ()))
    return any(target.kind == "HTTPRoute" for target in targets)
