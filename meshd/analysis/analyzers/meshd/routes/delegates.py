"""Delegate VirtualServices that are missing, unusable, contradictory or unused. Pure.

Source: Istio's ``pilot/pkg/model/virtualservice.go``. There is only one level of delegation. A rule whose delegate is
not usable is removed.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, findings_of
from meshd.config.kinds.networking.virtual_service import HTTPRoute, VirtualService
from meshd.config.kinds.problems import ANY_RESOURCE, Level, Problem
from meshd.config.kinds.registry import NETWORKING
from meshd.config.model.codes import Code
from meshd.config.model.findings import Finding
from meshd.config.model.hosts import is_visible
from meshd.config.model.routing.delegates import MAX_MERGED_MATCHES, count_merged_matches, merge_matches
from meshd.config.yaml.document import Document, Key, Path

NOT_FOUND: Final = Code(
    "MD0029",
    "DelegateNotFound",
    Level.ERROR,
    "The delegate VirtualService of a rule does not exist.",
    "Create the delegate, correct its name or namespace, or write a route.",
)
UNUSABLE: Final = Code(
    "MD0030",
    "DelegateUnusable",
    Level.ERROR,
    "A delegate is not valid: it has hosts, has delegates itself, is part of a cycle, or is not exported.",
    "A delegate needs http rules with routes, must have no hosts and no gateways, and must be visible in the "
    "namespace of the rule that uses it.",
)
CONTRADICTS: Final = Code(
    "MD0031",
    "DelegateRuleContradicts",
    Level.WARNING,
    "A rule of a delegate matches requests that the delegating rule does not match. The delegate's rule is ignored.",
    "Make its matches part of the delegating rule's matches: use a longer prefix, and the same headers or more.",
)
UNUSED: Final = Code(
    "MD0032",
    "DelegateUnused",
    Level.WARNING,
    "A VirtualService without hosts is a delegate, but no VirtualService uses it.",
    "Use it as a delegate, or give it hosts.",
)

_TOO_MANY_MATCHES: Final = (
    f"with this delegate, the VirtualService has more than {MAX_MERGED_MATCHES:,} combinations of matches, so this rule "
    "responds with 503: use fewer matches"
)

Name = tuple[str, str]
"""The namespace and the name of a VirtualService."""


def _has_or_is_delegate(document: Document) -> Iterable[Hashable]:
    service: VirtualService = document.resource
    return (None,) if not service.hosts or any(route.delegate is not None for route in service.http) else ()


@analyzer(
    "meshd.Delegates",
    "delegates exist, are valid, match their rule and are used",
    NOT_FOUND,
    UNUSABLE,
    CONTRADICTS,
    UNUSED,
)
def check_delegates(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds delegates that do not exist or are not usable, and delegates that no VirtualService uses."""
    documents = context.by(_has_or_is_delegate, VirtualService).get()
    by_name: dict[Name, Document] = {(document.namespace, document.name): document for document in documents}
    references: dict[Name, list[tuple[Document, HTTPRoute]]] = {}
    for document in documents:
        problems: list[Problem] = []
        room = MAX_MERGED_MATCHES
        for index, route in enumerate(document.resource.http):
            if route.delegate is not None:
                name = (route.delegate.namespace or document.namespace, route.delegate.name)
                roots = references.setdefault(name, [])
                count = count_merged_matches(route, by_name[name].resource) if name in by_name else 0
                if count > room:
                    problems.append(UNUSABLE.problem(("spec", "http", index, "delegate"), _TOO_MANY_MATCHES))
                    continue
                room -= count
                roots.append((document, route))
                problems += _check_reference(context, by_name, document, name, ("spec", "http", index, "delegate"))
        yield from findings_of(document, problems)
    for document in documents:
        roots = references.get((document.namespace, document.name), [])
        if not roots and (document.namespace, document.name) in references:
            continue
        if not document.resource.hosts and (roots or not context.has_unreadable("VirtualService")):
            yield from findings_of(document, _check_delegate(document, roots))


def _check_reference(
    context: AnalyzerContext, by_name: dict[Name, Document], document: Document, name: Name, path: Path
) -> Iterator[Problem]:
    text = "/".join(name)
    found = context.by_key.get(Key(NETWORKING, "VirtualService", *name))
    if found is None:
        if not context.has("VirtualService", NETWORKING, *name):
            yield NOT_FOUND.problem(
                path,
                f"the delegate VirtualService {text} does not exist, so this rule is skipped and later rules "
                "apply; create the delegate, or write a route",
                missing=ANY_RESOURCE,
            )
        return
    target: VirtualService = found.resource
    if cycle := _find_cycle(by_name, name, (document.namespace, document.name)):
        yield UNUSABLE.problem(
            path,
            f"the delegates form a cycle ({' to '.join('/'.join(each) for each in cycle)}), so none of "
            "these rules is used; a delegate needs its own routes",
        )
    elif target.hosts:
        yield UNUSABLE.problem(
            path,
            f"{text} has hosts, so it is not a delegate and this rule is not used: remove its hosts and "
            "gateways, or write a route here",
        )
    elif any(route.delegate is not None for route in target.http):
        yield UNUSABLE.problem(
            path,
            f"the delegate {text} has delegates itself, but there is only one level: the rules with these "
            "delegates are not used; use their delegates here directly",
        )
    elif not is_visible(target.exportTo, found.namespace, document.namespace):
        yield UNUSABLE.problem(
            path,
            f"the delegate {text} is not exported to namespace {document.namespace}, so this rule is not used: "
            f'add "{document.namespace}" to its exportTo',
        )


def _find_cycle(by_name: dict[Name, Document], start: Name, root: Name) -> tuple[Name, ...]:
    """The path from a VirtualService through its delegates back to itself; () if there is none."""
    pending: list[tuple[Name, ...]] = [(root, start)]
    seen = {start}
    while pending:
        chain = pending.pop()
        if chain[-1] == root:
            return chain
        document = by_name.get(chain[-1])
        for route in document.resource.http if document is not None else ():
            if route.delegate is not None:
                following = (route.delegate.namespace or chain[-1][0], route.delegate.name)
                if following == root or following not in seen:
                    seen.add(following)
                    pending.append((*chain, following))
    return ()


def _check_delegate(document: Document, roots: list[tuple[Document, HTTPRoute]]) -> Iterator[Problem]:
    service: VirtualService = document.resource
    if not roots:
        yield UNUSED.problem(
            ("metadata", "name"),
            "this VirtualService has no hosts and is not used as a delegate, so it has no effect: give it "
            "hosts, or use it as a delegate",
            missing=ANY_RESOURCE,
            at_value=True,
        )
        return
    for index, route in enumerate(service.http):
        contradicting = [root for root, outer in roots if merge_matches(outer.match, route.match) is None]
        if contradicting:
            names = ", ".join(sorted(root.qualified_name for root in contradicting))
            yield CONTRADICTS.problem(
                ("spec", "http", index),
                f"rule {index} matches requests that the delegating rule of {names} does not match, so it is "
                "ignored there: its matches must be part of that rule's matches (a longer prefix, more headers)",
            )
