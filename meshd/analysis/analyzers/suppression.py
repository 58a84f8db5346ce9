"""Findings that the user suppresses, with a command-line option or with an annotation on the resource. Pure.

There are two ways, both from istioctl: ``-S CODE=RESOURCE`` for one run, and the annotation
``galley.istio.io/analyze-suppress`` on a resource, which contains codes separated by commas, or ``*``.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING

import attrs

from meshd.config.model.findings import Finding
from meshd.errors import ConfigError

if TYPE_CHECKING:
    from meshd.config.yaml.document import Document


@attrs.frozen
class Suppression:
    """The findings of a code for some resources. Both may contain ``*``."""

    code: str
    resource: str = "*"

    @classmethod
    def parse(cls, text: str) -> Suppression:
        """Reads a value such as ``IST0118=Service default/*``. Without ``=``, it applies to all resources.

        Raises:
            ConfigError: The text contains no code.
        """
        from meshd.analysis.analyzers.registry import CODES

        code, _, resource = text.partition("=")
        code, resource = code.strip().upper(), resource.strip() or "*"
        if not any(fnmatchcase(known, code) for known in CODES):
            raise ConfigError(
                f"{text!r} suppresses nothing: expected CODE=KIND NAMESPACE/NAME, as in IST0118=Service */*"
            )
        return cls(code, resource)

    def covers(self, finding: Finding) -> bool:
        """Whether it applies to this finding."""
        if not fnmatchcase(finding.code, self.code):
            return False
        return any(fnmatchcase(each, self.resource) for each in _resource_spellings(finding.resource))


def _resource_spellings(resource: str) -> tuple[str, ...]:
    """A resource as meshd writes it, ``Pod default/x``, and as older releases of istioctl do, ``Pod x.default``."""
    kind, _, name = resource.partition(" ")
    namespace, slash, short_name = name.partition("/")
    return (resource, f"{kind} {short_name}.{namespace}") if slash else (resource,)


def suppressions_from_annotations(documents: Iterable[Document]) -> dict[str, frozenset[str]]:
    """The codes that each resource suppresses, by the name of the resource in findings."""
    from meshd.analysis.analyzers.istio.annotations import SUPPRESS

    suppressions: dict[str, frozenset[str]] = {}
    for document in documents:
        value = document.annotations.get(SUPPRESS)
        if value:
            suppressions[str(document.key)] = frozenset(code.strip() for code in value.split(","))
    return suppressions


def is_suppressed_by_annotation(finding: Finding, by_annotation: Mapping[str, frozenset[str]]) -> bool:
    """Whether the resource itself suppresses a finding."""
    codes = by_annotation.get(finding.resource, frozenset())
    return "*" in codes or finding.code in codes


def without_suppressed_findings(findings: Iterable[Finding], documents: Iterable[Document]) -> tuple[Finding, ...]:
    """The findings without those that an annotation of the resource suppresses."""
    by_annotation = suppressions_from_annotations(documents)
    return tuple(each for each in findings if not is_suppressed_by_annotation(each, by_annotation))
