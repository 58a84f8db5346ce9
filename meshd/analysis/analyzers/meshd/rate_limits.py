"""RateLimits that never count a request, or that use one counter for all callers. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, for_each
from meshd.config.compiler.policies.authn import rules_for
from meshd.config.extensions.rate_limit import Descriptor, Limit, RateLimit
from meshd.config.kinds.problems import ANY_RESOURCE, Level, Problem, with_paths
from meshd.config.model.codes import Code
from meshd.config.model.hosts import resolve
from meshd.config.model.providers import find_service
from meshd.config.model.resource import selector_labels
from meshd.config.yaml.document import Document, Path
from meshd.errors import ConfigError

NEVER_COUNTS: Final = Code(
    "MD0110",
    "NobodyCounts",
    Level.WARNING,
    "The counting service of a RateLimit does not exist. Requests are allowed without a limit, or all are refused.",
    "Correct its host or port, or create a Service or ServiceEntry for it.",
)
WITHOUT_TOKENS: Final = Code(
    "MD0111",
    "LimitWithoutTokens",
    Level.WARNING,
    "A RateLimit distinguishes requests by their tokens, but its workloads verify no tokens.",
    "Create a RequestAuthentication for the same workloads.",
)


TOKEN_PREFIX: Final = "request.auth."  # noqa: S105 - not a secret


@analyzer(
    "meshd.RateLimits",
    "the counters of rate limits exist, and limits can distinguish requests",
    NEVER_COUNTS,
    WITHOUT_TOKENS,
)
@for_each(RateLimit)
def check_rate_limits(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds services that do not exist, and token attributes that no request has."""
    yield from _check_service(context, document)
    if not context.has_unreadable("RequestAuthentication"):
        yield from _check_tokens(context, document)


def _check_service(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    service = document.resource.service
    if service is None or context.has_unreadable("Service", "ServiceEntry"):
        return
    try:
        find_service(context.mesh, service.host, service.port, document.namespace)
    except ConfigError as error:
        effect = "refused" if service.failureModeDeny else "allowed without a limit"
        missing = context.missing_host(resolve(service.host, document.namespace))
        yield NEVER_COUNTS.problem(
            ("spec", "service", "host"), f"requests are {effect}: {error.message}", missing=missing
        )


def _check_tokens(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    fields = list(_token_fields(document.resource))
    if not fields or _verifies_tokens(context, document):
        return
    for path, attribute, effect in fields:
        yield WITHOUT_TOKENS.problem(
            path,
            f"no request has {attribute}, because these workloads verify no tokens: {effect}; create a "
            "RequestAuthentication for the same workloads",
            at_value=True,
            missing=ANY_RESOURCE,
        )


def _token_fields(policy: RateLimit) -> Iterator[tuple[Path, str, str]]:
    """The fields that use attributes of a token, and the effect if there is none."""
    parts: list[tuple[Path, Limit | Descriptor]] = [*with_paths(policy.limits, "spec", "limits")]
    descriptors = policy.service.descriptors if policy.service is not None else ()
    parts += with_paths(descriptors, "spec", "service", "descriptors")
    for path, part in parts:
        if isinstance(part, Limit):
            fields = [((*path, "by", index), by, "all requests share one counter") for index, by in enumerate(part.by)]
        else:
            fields = [
                ((*path, "entries", index, "by"), entry.by, "the service gets no request")
                for index, entry in enumerate(part.entries)
            ]
        keys = ((index, each.key) for index, each in enumerate(part.when) if each.values)
        fields += [((*path, "when", index, "key"), key, "this applies to no request") for index, key in keys]
        yield from (each for each in fields if each[1].startswith(TOKEN_PREFIX))


def _verifies_tokens(context: AnalyzerContext, document: Document) -> bool:
    """Whether any of its workloads verifies tokens."""
    labels = selector_labels(document.resource)
    known = context.workloads.selected(document.namespace, labels)
    workloads = {(each.namespace, each.labels) for each in known} or {
        (document.namespace, tuple(sorted(labels.items())))
    }
    mesh = context.mesh
    return any(rules_for(mesh.request_authentications, *workload, mesh.root_namespace) for workload in workloads)
