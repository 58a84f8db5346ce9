"""Addresses from which istiod fetches the keys of tokens: an istiod without blocked addresses. Pure.

Source: Istio's ``analyzers/authn``.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of
from meshd.config.kinds.fields import look_up
from meshd.config.kinds.problems import warning
from meshd.config.kinds.security import RequestAuthentication
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Document

UNRESTRICTED_FETCH = "IST0175"

BLOCKED: Final = "BLOCKED_CIDRS_IN_JWKS_URIS"
"""Environment variable of istiod: addresses from which it fetches no keys."""

MOST_NAMES: Final = 5
"""The most names of policies in one message."""


def blocked_addresses(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds an istiod that fetches keys from every URL in a RequestAuthentication."""
    names = sorted(f"{each.namespace}/{each.name}" for each in facts.all(RequestAuthentication))
    for document in facts.kind("Deployment", "apps") if names else ():
        if document.labels.get("app") != "istiod" or _is_blocked(document):
            continue
        listed = ", ".join(names[:MOST_NAMES])
        if len(names) > MOST_NAMES:
            listed = f"{listed} and {len(names) - MOST_NAMES} more"
        message = f"istiod fetches keys from every URL in {listed}: set {BLOCKED}"
        yield from findings_of(document, (warning(("metadata", "name"), message, code=UNRESTRICTED_FETCH),))


def _is_blocked(document: Document) -> bool:
    containers: Any = document.resource.get("spec", "template", "spec", "containers")
    return any(
        look_up(variable, "name") == BLOCKED and bool(look_up(variable, "value"))
        for container in (containers if isinstance(containers, tuple) else ())
        for variable in look_up(container, "env") or ()
    )
