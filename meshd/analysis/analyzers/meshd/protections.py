"""The codes of ``analysis/protections``, and how its findings combine with those of the analyzers. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

import attrs

from meshd.analysis.analyzers.istio.selectors import NO_WORKLOADS
from meshd.analysis.analyzers.meshd.authz import AUTHORIZER_NOT_CALLED, SERVICE_PORT
from meshd.analysis.analyzers.meshd.policies import OVERRIDDEN, ROOT_SELECTOR, SELECTS_NOTHING
from meshd.config.kinds.problems import Level
from meshd.config.model.codes import Code
from meshd.config.model.findings import NOT_ANALYZED, OTHER_BYPASS, PROTOCOL_BYPASS, REWRITE_BYPASS, Finding

PROTECTS_NO_WORKLOAD: Final = Code(
    "MD0068",
    "ProtectsNobody",
    Level.WARNING,
    "A security policy selects no known workload: its namespace has none, or none with its labels. In a "
    "running mesh, it is an error if the policy is meant for a workload of another namespace.",
    "Correct its namespace or its selector. For the whole mesh, put it into the root namespace without a selector.",
)
REWRITE_BYPASSES: Final = Code(
    REWRITE_BYPASS,
    "RewriteBypassesProtection",
    Level.WARNING,
    "Because of a rewrite, a protected page also has a path that the policy does not cover. In a running mesh, "
    "this is an error for a policy that decides about access.",
    "Add that path to the policy.",
)
REWRITE_ENDS_EXEMPTION: Final = Code(
    "MD0216",
    "RewriteEndsExemption",
    Level.WARNING,
    "A value of `notPaths` or `notHosts` is rewritten to a protected one. A request is exempt only if both are.",
    "Also exempt the new path or host, or list the protected ones in `paths` or `hosts` instead.",
)
COVERS_NO_TRAFFIC: Final = Code(
    "MD0260",
    "ProtectionCoversNoTraffic",
    Level.WARNING,
    "A security policy selects proxies, but none of their traffic matches it, or one of its hosts or rules.",
    "Correct the hosts, ports or callers of its scope. `meshd describe` shows the hosts and ports of a workload.",
)
NEEDS_HTTP: Final = Code(
    PROTOCOL_BYPASS,
    "ProtectionNeedsHttp",
    Level.WARNING,
    "A security policy checks only HTTP requests, but its workload or host is reached with TCP, TLS or TLS passthrough. "
    "In a running mesh, this is an error for a policy that decides about access.",
    "Declare the port as HTTP, terminate TLS at the gateway, or restrict the callers with an AuthorizationPolicy.",
)
UNPROTECTED_WAY: Final = Code(
    OTHER_BYPASS,
    "UnprotectedWay",
    Level.WARNING,
    "A security policy is active, but another host name, route, gateway, workload or port serves the same requests "
    "without one of its kind. In a running mesh, this is an error for a policy that decides about access.",
    "Widen the scope or the selector, or close the port. If the difference is intended, suppress the finding with an annotation.",
)
OPEN_TO_EVERYONE: Final = Code(
    "MD0263",
    "RestrictionOverridden",
    Level.WARNING,
    "An ALLOW rule refuses nothing, because another rule admits the same requests for every caller. A public path, host "
    "or workload beside a wider rule gets no warning, but an Info if it directly follows a rule with only `from`.",
    "If `from` and `to` are meant as one rule, remove the dash before the second one. Otherwise restrict the open rule.",
)
TOKEN_NOT_REQUIRED: Final = Code(
    "MD0264",
    "TokenNotRequired",
    Level.INFO,
    "A RequestAuthentication refuses invalid tokens, but no rule at its proxies requires a token.",
    "If requests need a token, add an AuthorizationPolicy with `requestPrincipals`.",
)
PATCH_WITHOUT_EFFECT: Final = Code(
    "MD0265",
    "PatchChangesNothing",
    Level.WARNING,
    "A patch of an EnvoyFilter changes nothing at the proxies that it selects: they do not have its context, the "
    "listener, virtual host, route or cluster of its match, or the filter that it configures.",
    "Correct the match. A gateway's virtual host is named `HOST:PORT`, and a route has the name of its rule.",
)
PROTECTION_CODES: Final = (
    PROTECTS_NO_WORKLOAD,
    REWRITE_BYPASSES,
    REWRITE_ENDS_EXEMPTION,
    COVERS_NO_TRAFFIC,
    NEEDS_HTTP,
    UNPROTECTED_WAY,
    OPEN_TO_EVERYONE,
    TOKEN_NOT_REQUIRED,
    PATCH_WITHOUT_EFFECT,
)
SELECTOR_CODES: Final = (NO_WORKLOADS.code, SELECTS_NOTHING.code)
"""The analyzers' codes for the same problem as ``PROTECTS_NO_WORKLOAD``."""
FAILED_ANALYSIS: Final = Finding(
    NOT_ANALYZED,
    Level.WARNING,
    "a bug in meshd ended the analysis of the security policies, so their findings may be missing or out of date",
)
"""Without it, a protection that was never checked would seem to work."""

_CAUSES: Final = {
    PROTECTS_NO_WORKLOAD.code: (PROTECTS_NO_WORKLOAD.code, *SELECTOR_CODES, ROOT_SELECTOR.code),
    COVERS_NO_TRAFFIC.code: (SERVICE_PORT.code, OVERRIDDEN.code, ROOT_SELECTOR.code),
    PATCH_WITHOUT_EFFECT.code: (SELECTS_NOTHING.code,),
    NEEDS_HTTP.code: (AUTHORIZER_NOT_CALLED.code,),
    SERVICE_PORT.code: (SERVICE_PORT.code,),
}


def without_explained(findings: Iterable[Finding], others: Iterable[Finding]) -> tuple[Finding, ...]:
    """The findings about protections whose cause no other finding names."""
    known = {(other.resource, other.code) for other in others}
    return tuple(
        finding
        for finding in findings
        if not any((finding.resource, code) in known for code in _CAUSES.get(finding.code, ()))
    )


def with_likely_causes(others: Iterable[Finding], findings: Iterable[Finding]) -> Iterator[Finding]:
    """A finding about a selector keeps its code, which users may suppress, and gets the more exact message."""
    causes = {finding.resource: finding for finding in findings if finding.code == PROTECTS_NO_WORKLOAD.code}
    for other in others:
        cause = causes.get(other.resource) if other.code in SELECTOR_CODES else None
        if cause is None:
            yield other
        else:
            level = Level.ERROR if cause.level is Level.ERROR else other.level
            yield attrs.evolve(other, level=level, message=cause.message, missing=cause.missing)
