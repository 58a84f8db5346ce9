"""Addresses from which istiod fetches the keys of tokens: an istiod without blocked addresses. Pure.

Source: Istio's ``analyzers/authn``.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, finding_of
from meshd.config.kinds.fields import look_up, look_up_list
from meshd.config.kinds.problems import Level
from meshd.config.kinds.security import RequestAuthentication
from meshd.config.model.codes import Code
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Document
from meshd.text import first_names

UNRESTRICTED_FETCH: Final = Code(
    "IST0175",
    "JwksUriFetchUnrestricted",
    Level.WARNING,
    "istiod fetches keys from every URL in a RequestAuthentication, even from addresses in the internal network.",
    "Set BLOCKED_CIDRS_IN_JWKS_URIS in the environment of istiod.",
)


BLOCKED_CIDRS_VARIABLE: Final = "BLOCKED_CIDRS_IN_JWKS_URIS"
"""Environment variable of istiod: addresses from which it fetches no keys."""

MAX_LISTED_POLICIES: Final = 5
"""The maximum number of names of policies in one message."""


@analyzer(
    "authn.BlockedCIDRsAnalyzer",
    "istiod does not fetch keys from internal addresses",
    UNRESTRICTED_FETCH,
    files_only="it checks the Deployment of istiod",
)
def unrestricted_jwks_fetches(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds an istiod that fetches keys from every URL in a RequestAuthentication."""
    names = sorted(each.qualified_name for each in context.all(RequestAuthentication))
    for document in context.kind("Deployment", "apps") if names else ():
        if document.labels.get("app") != "istiod" or _has_blocked_cidrs(document):
            continue
        listed = first_names(names, MAX_LISTED_POLICIES)
        message = f"istiod fetches keys from every URL in {listed}: set {BLOCKED_CIDRS_VARIABLE}"
        yield finding_of(document, UNRESTRICTED_FETCH.problem(("metadata", "name"), message))


def _has_blocked_cidrs(document: Document) -> bool:
    return any(
        look_up(variable, "name") == BLOCKED_CIDRS_VARIABLE and bool(look_up(variable, "value"))
        for container in look_up_list(document.resource.get("spec", "template", "spec", "containers"))
        for variable in look_up(container, "env") or ()
    )
