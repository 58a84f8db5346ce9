"""Delegate VirtualServices that are missing, unusable, contradictory or unused. Pure.

Source: Istio's ``pilot/pkg/model/virtualservice.go``. There is only one level of delegation. A rule whose delegate is
not usable is removed.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of, meshd_problem
from meshd.config.kinds.networking.virtual_service import HTTPRoute, VirtualService
from meshd.config.kinds.problems import Problem
from meshd.config.model.findings import Finding
from meshd.config.model.hosts import visible
from meshd.config.model.routing.delegates import merge_matches
from meshd.config.yaml.document import Document, Path

NOT_FOUND: Final = "MD0029"
UNUSABLE: Final = "MD0030"
CONTRADICTS: Final = "MD0031"
UNUSED: Final = "MD0032"

NETWORKING: Final = "networking.istio.io"

Name = tuple[str, str]


def delegates(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds delegates that do not exist or are not usable, and delegates that no VirtualService uses."""
    documents = facts.all(VirtualService)
    known: dict[Name, Document] = {(document.namespace, document.name): document for document in documents}
    named: dict[Name, list[tuple[Document, HTTPRoute]]] = {}
    for document in documents:
        problems: list[Problem] = []
        for index, route in enumerate(document.resource.http):
            if route.delegate is not None:
                name = (route.delegate.namespace or document.namespace, route.delegate.name)
                named.setdefault(name, []).append((document, route))
                problems += _of_root(facts, known, document, name, ("spec", "http", index, "delegate"))
        yield from findings_of(document, problems)
    for document in documents:
        roots = named.get((document.namespace, document.name), [])
        if not document.resource.hosts and (roots or not facts.lost("VirtualService")):
            yield from findings_of(document, _of_delegate(document, roots))


def _of_root(
    facts: AnalyzerContext, known: dict[Name, Document], document: Document, name: Name, path: Path
) -> Iterator[Problem]:
    text = "/".join(name)
    found = known.get(name)
    if found is None:
        if not facts.has("VirtualService", NETWORKING, *name):
            yield meshd_problem(
                NOT_FOUND,
                path,
                f"the delegate VirtualService {text} does not exist, so this rule is skipped and later rules "
                "apply; create the delegate, or write a route",
            )
        return
    target: VirtualService = found.resource
    if circle := _circle(known, name, (document.namespace, document.name)):
        yield meshd_problem(
            UNUSABLE,
            path,
            f"the delegates form a cycle ({' to '.join('/'.join(each) for each in circle)}), so none of "
            "these rules is used; a delegate needs its own routes",
        )
    elif target.hosts:
        yield meshd_problem(
            UNUSABLE,
            path,
            f"{text} has hosts, so it is not a delegate and this rule is not used: remove its hosts and "
            "gateways, or write a route here",
        )
    elif any(route.delegate is not None for route in target.http):
        yield meshd_problem(
            UNUSABLE,
            path,
            f"the delegate {text} has delegates itself, but there is only one level: the rules with these "
            "delegates are not used; use their delegates here directly",
        )
    elif not visible(target.exportTo, found.namespace, document.namespace):
        yield meshd_problem(
            UNUSABLE,
            path,
            f"the delegate {text} is not exported to namespace {document.namespace}, so this rule is not used: "
            f'add "{document.namespace}" to its exportTo',
        )


def _circle(known: dict[Name, Document], start: Name, root: Name) -> tuple[Name, ...]:
    """The path from a VirtualService through its delegates back to itself; () if there is none."""
    trail: list[tuple[Name, ...]] = [(root, start)]
    seen = {start}
    while trail:
        way = trail.pop()
        if way[-1] == root:
            return way
        document = known.get(way[-1])
        for route in document.resource.http if document is not None else ():
            if route.delegate is not None:
                following = (route.delegate.namespace or way[-1][0], route.delegate.name)
                if following == root or following not in seen:
                    seen.add(following)
                    trail.append((*way, following))
    return ()


def _of_delegate(document: Document, roots: list[tuple[Document, HTTPRoute]]) -> Iterator[Problem]:
    service: VirtualService = document.resource
    if not roots:
        yield meshd_problem(
            UNUSED,
            ("metadata", "name"),
            "this VirtualService has no hosts and is not used as a delegate, so it has no effect: give it "
            "hosts, or use it as a delegate",
            at_value=True,
        )
        return
    for index, route in enumerate(service.http):
        contrary = [root for root, outer in roots if merge_matches(outer.match, route.match) is None]
        if contrary:
            names = ", ".join(sorted(f"{root.namespace}/{root.name}" for root in contrary))
            yield meshd_problem(
                CONTRADICTS,
                ("spec", "http", index),
                f"rule {index} matches requests that the delegating rule of {names} does not match, so it is "
                "ignored there: its matches must be part of that rule's matches (a longer prefix, more headers)",
            )
