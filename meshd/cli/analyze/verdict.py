"""The end of a report: what runs unchanged, what differs, what would be closed, and what was not analyzed. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final, TypeGuard

from meshd.analysis.repository.selection import Extent
from meshd.analysis.repository.skipped import SkippedInput
from meshd.cli.analyze.report import BOLD, Style, indented_lines, printable_names
from meshd.config.kinds.problems import FIELD_NOT_SUPPORTED, KIND_NOT_SUPPORTED, Level, MissingKind
from meshd.config.model.codes import Code
from meshd.config.model.findings import DEFINED_TWICE, NOTHING_FOUND, SUBSTITUTE_IN_FORCE, Finding
from meshd.grouping import grouped
from meshd.text import first_names, format_count, printable
from meshd.unknown import Unknown

MAX_REASONS: Final = 4
"""The number of reasons that each part shows, so that the verdict fits a screen."""

_NO_CLASS: Final = "MD0071"
_NO_PROVIDER: Final = "MD0097"
REFUSAL_CODES: Final = frozenset(
    {_NO_PROVIDER, SUBSTITUTE_IN_FORCE}
    | {"MD0060", "MD0076", "MD0160", "MD0170", "MD0173", "MD0174", "MD0210", "MD0254", "MD0380", "MD0381"}
)
"""The codes of resources whose traffic the proxies refuse."""
DIFFERENCE_CODES: Final = frozenset(
    {FIELD_NOT_SUPPORTED, KIND_NOT_SUPPORTED, _NO_CLASS}
    | {"MD0161", "MD0162", "MD0163", "MD0166", "MD0168", "MD0169", "MD0171", "MD0172", "MD0181", "MD0253"}
)
"""The codes of resources that have another effect than with Istio, their ingress controller or meshd's own proxy."""

_EXTENTS: Final = {
    Extent.COMPLETE: "The input counts as complete. If other sources add resources, use --incomplete.",
    Extent.STORE_IN_GIT: "The input counts as complete, except for Secrets, gateways and other namespaces. To change "
    "this, use --complete or --incomplete.",
    Extent.INCOMPLETE: "The input counts as incomplete, so a reference to an absent resource is an Info. If no other "
    "source adds resources, use --complete.",
}

_WORKLOADS: Final = ("Deployment ", "StatefulSet ", "DaemonSet ", "Pod ")


def unknown_reasons(findings: Iterable[Finding]) -> list[Unknown]:
    """Why the result is unknown, from the findings of ``Report.unknown``. Inputs with the same reason share one."""
    ordered = sorted(findings, key=lambda finding: finding.sort_key)
    skipped = grouped((each.reason, each.origin.file) for each in ordered if isinstance(each, SkippedInput))
    reasons = []
    for reason, files in skipped.items():
        subject = (
            f"the {reason.what} {files[0]} is" if len(files) == 1 else f"the {reason.what}s {first_names(files)} are"
        )
        reasons.append(Unknown(printable(f"{subject} not analyzed"), printable(reason.text)))
    for finding in ordered:
        if finding.code == NOTHING_FOUND:
            missing = f"{printable(finding.origin.file)} has no resources"
            reasons.append(Unknown(missing, "correct the path, or the command that writes the input"))
        elif not isinstance(finding, SkippedInput):
            reasons.append(Unknown(finding.message, "run the command again"))
    return reasons


def has_verdict(findings: Iterable[Finding]) -> bool:
    """Whether there is more to say than the number of problems."""
    return any(each.code in REFUSAL_CODES | DIFFERENCE_CODES or is_skipped(each) for each in findings)


def is_skipped(finding: Finding) -> TypeGuard[SkippedInput]:
    """Whether a finding says that configuration of a mesh may have been left out."""
    return isinstance(finding, SkippedInput) and finding.level is not Level.INFO


def verdict_lines(
    findings: Sequence[Finding], resources: Collection[str], known_codes: Mapping[str, Code], style: Style
) -> Iterator[str]:
    """The lines of the verdict.

    Args:
        findings: All findings, also the hidden ones: to hide a finding does not change what the proxies do.
        resources: The analyzed resources that configure a mesh.
        known_codes: The codes with their hints.
        style: The style of the report.
    """
    refused = [each for each in findings if each.code in REFUSAL_CODES and each.level is not Level.INFO]
    closed = _resources(refused)
    different = [each for each in findings if each.code in DIFFERENCE_CODES and each.resource not in closed]
    uncertain = [each for each in findings if _may_be_refused(each) and each.resource not in closed]
    with_errors = _resources(each for each in findings if each.level is Level.ERROR and not is_skipped(each))
    with_errors -= closed | _resources(different)
    unchanged = set(resources) - closed - _resources(different) - _resources(uncertain) - with_errors
    yield style.paint("Verdict", BOLD)
    yield from indented_lines(
        "  ", _unchanged_line(unchanged, len(closed.union(resources, _resources(different)))), style
    )
    groups = {"Differs": different, "Would be closed": refused, "Depends on other sources": uncertain}
    for heading, group in groups.items():
        if group:
            yield f"  {heading}: {format_count(len(_resources(group)), 'resource')}"
            yield from _reason_lines(group, known_codes, style)
    if with_errors:
        yield from indented_lines("  ", f"Has errors: {printable_names(sorted(with_errors))}", style)
    yield from _omission_lines(findings, resources, known_codes, style)


def _omission_lines(
    findings: Sequence[Finding], resources: Collection[str], known_codes: Mapping[str, Code], style: Style
) -> Iterator[str]:
    """The lines about the input that the analysis has left out."""
    duplicates = {each.resource for each in findings if each.code == DEFINED_TWICE} & set(resources)
    if duplicates:
        text = f"Defined twice: {format_count(len(duplicates), 'resource')}; only one definition of each is analyzed"
        yield from indented_lines("  ", text, style)
    if skipped := [each for each in findings if is_skipped(each)]:
        yield f"  Not analyzed ({', '.join(sorted({each.code for each in skipped}))}): {skipped_text(skipped)}"
        yield from _reason_lines(skipped, known_codes, style)


def _may_be_refused(finding: Finding) -> bool:
    """Whether a resource refuses its traffic unless another source adds what this incomplete input lacks."""
    return finding.code in REFUSAL_CODES and finding.level is Level.INFO and is_about_absence(finding)


def coverage_lines(checked: int, unchecked: Mapping[str, int], style: Style) -> Iterator[str]:
    """The end of the verdict: how many resources were checked, and why the others were not."""
    yield f"  Checked: {checked} of {format_count(checked + sum(unchecked.values()), 'resource')}"
    if unchecked:
        reasons = (f"{number} {reason}" for reason, number in Counter(unchecked).most_common())
        yield from indented_lines("  ", f"Not checked: {', '.join(reasons)}", style)


def is_about_absence(finding: Finding) -> bool:
    """Whether its level depends on the extent of the input."""
    return finding.missing is not None and finding.missing.kind is not MissingKind.FIELD


def extent_lines(extent: Extent, findings: Iterable[Finding], style: Style) -> Iterator[str]:
    """What the analysis has assumed about resources that are not in its input, and what it could not check."""
    yield from indented_lines("", _EXTENTS[extent], style)
    unchecked = sum(finding.level is Level.INFO and is_about_absence(finding) for finding in findings)
    if unchecked and extent is not Extent.COMPLETE:
        text = (
            f"{format_count(unchecked, 'reference')} could not be checked. To fail on those that a change breaks, "
            "use --against REV."
        )
        yield from indented_lines("", text, style)


def without_repetition(findings: Sequence[Finding]) -> Sequence[Finding]:
    """The findings for the list above the verdict, which often has all reasons for skipped directories."""
    if len({each.message for each in findings if is_skipped(each)}) > MAX_REASONS:
        return findings
    return [each for each in findings if not is_skipped(each)]


def skipped_text(findings: Iterable[Finding]) -> str:
    """``2 Helm charts, 1 template``; "" if nothing was skipped."""
    kinds = Counter(each.reason.what for each in findings if is_skipped(each))
    return ", ".join(format_count(number, kind) for kind, number in sorted(kinds.items()))


def _unchanged_line(unchanged: Collection[str], total: int) -> str:
    if not total:
        return "No mesh resources were analyzed."
    kinds = Counter(each.partition(" ")[0] for each in sorted(unchanged)).most_common()
    suffix = f" ({printable_names([f'{number} {kind}' for kind, number in kinds])})" if kinds else ""
    return f"Runs unchanged: {len(unchanged)} of {format_count(total, 'resource')} of the mesh{suffix}"


def _reason_lines(findings: Sequence[Finding], known_codes: Mapping[str, Code], style: Style) -> Iterator[str]:
    """One line for each reason, with its resources and the replacement."""
    names: dict[str, dict[str, None]] = {}
    ranks: dict[str, tuple[bool, bool]] = {}
    is_long = len({each.message for each in findings}) > MAX_REASONS
    for finding in findings:
        reason = _reason(finding, known_codes)
        if is_long and is_skipped(finding):
            # The list above the verdict has the details.
            reason = finding.reason.summary or reason
        names.setdefault(reason, {})[finding.resource or finding.origin.file] = None
        # Errors come first, and the annotations of workloads last.
        ranks.setdefault(reason, (finding.level is not Level.ERROR, finding.resource.startswith(_WORKLOADS)))
    ordered = sorted(names.items(), key=lambda each: (ranks[each[0]], -len(each[1])))
    for reason, group in ordered[:MAX_REASONS]:
        yield from indented_lines("    ", f"{printable_names(list(group), limit=2)}: {reason}", style)
    if len(ordered) > MAX_REASONS:
        yield f"    {format_count(len(ordered) - MAX_REASONS, 'more reason')} (all with -o log)"


def _reason(finding: Finding, known_codes: Mapping[str, Code]) -> str:
    if finding.code == SUBSTITUTE_IN_FORCE:
        return f"it is invalid. {known_codes[SUBSTITUTE_IN_FORCE].hint}"
    if finding.code == _NO_PROVIDER:
        return f"{finding.summary}. {known_codes[_NO_PROVIDER].hint}"
    if is_skipped(finding):
        return printable(finding.reason.text)
    reason = finding.summary or finding.message
    field = finding.path.rpartition(".")[2]
    return f"{field}: {reason}" if field not in {"", "kind"} and field not in reason else reason


def _resources(findings: Iterable[Finding]) -> set[str]:
    return {each.resource or each.origin.file for each in findings}
