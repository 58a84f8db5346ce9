"""RateLimits that never count a request, or that use one counter for all callers. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of, meshd_problem
from meshd.config.compiler.policies.authn import rules_for
from meshd.config.kinds.meshd import Descriptor, Limit, RateLimit
from meshd.config.kinds.problems import Problem
from meshd.config.model.findings import Finding
from meshd.config.model.providers import counter_of
from meshd.config.yaml.document import Document, Path
from meshd.errors import ConfigError

NEVER_COUNTS: Final = "MD0110"
WITHOUT_TOKENS: Final = "MD0111"

TOKENS: Final = "request.auth."


def rate_limits(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds services that do not exist, and token attributes that no request has."""
    for document in facts.all(RateLimit):
        yield from findings_of(document, _service(facts, document))
        if not facts.lost("RequestAuthentication"):
            yield from findings_of(document, _tokens(facts, document))


def _service(facts: AnalyzerContext, document: Document) -> Iterator[Problem]:
    said = document.resource.service
    if said is None or facts.lost("Service", "ServiceEntry"):
        return
    try:
        counter_of(facts.mesh, said, document.namespace)
    except ConfigError as error:
        then = "refused" if said.failureModeDeny else "allowed without a limit"
        yield meshd_problem(NEVER_COUNTS, ("spec", "service", "host"), f"requests are {then}: {error.message}")


def _tokens(facts: AnalyzerContext, document: Document) -> Iterator[Problem]:
    asking = list(_asking(document.resource))
    if not asking or _verifies(facts, document):
        return
    for path, attribute, then in asking:
        yield meshd_problem(
            WITHOUT_TOKENS,
            path,
            f"no request has {attribute}, because these workloads verify no tokens: {then}; create a "
            "RequestAuthentication for the same workloads",
            at_value=True,
        )


def _asking(policy: RateLimit) -> Iterator[tuple[Path, str, str]]:
    """The fields that use attributes of a token, and the effect if there is none."""
    parts: list[tuple[Path, Limit | Descriptor]] = [
        (("spec", "limits", index), limit) for index, limit in enumerate(policy.limits)
    ]
    descriptors = policy.service.descriptors if policy.service is not None else ()
    parts += [(("spec", "service", "descriptors", index), each) for index, each in enumerate(descriptors)]
    for path, part in parts:
        if isinstance(part, Limit):
            found = [((*path, "by", index), by, "all requests share one counter") for index, by in enumerate(part.by)]
        else:
            found = [
                ((*path, "entries", index, "by"), entry.by, "the service gets no request")
                for index, entry in enumerate(part.entries)
            ]
        wanted = ((index, each.key) for index, each in enumerate(part.when) if each.values)
        found += [((*path, "when", index, "key"), key, "this applies to no request") for index, key in wanted]
        yield from (each for each in found if each[1].startswith(TOKENS))


def _verifies(facts: AnalyzerContext, document: Document) -> bool:
    """Whether any of its workloads verifies tokens."""
    selector = document.resource.selector
    labels = dict(selector.matchLabels) if selector is not None else {}
    known = facts.workloads.selected(document.namespace, labels)
    places = {(each.namespace, each.labels) for each in known} or {(document.namespace, tuple(sorted(labels.items())))}
    mesh = facts.mesh
    return any(rules_for(mesh.request_authentications, *place, mesh.root_namespace) for place in places)
