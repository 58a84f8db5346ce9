"""Findings as text: sorted by file, with advice at the end. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path

import attrs

from meshd.config.kinds.problems import FIELD_NOT_SUPPORTED, IRRELEVANT_KIND, KIND_NOT_SUPPORTED, NO_OBJECT, Level
from meshd.config.model.codes import Code
from meshd.config.model.findings import Finding
from meshd.text import first_names, format_count, printable, wrap_text

COLOURS = {Level.ERROR: "31", Level.WARNING: "33", Level.INFO: "36"}
BOLD, DIM = "1", "2"

MAX_SIMILAR_FINDINGS = 3
"""How many findings of level Info with the same code are shown per file, and how many files are named for one message.
The report only counts the others."""
MAX_GROUP_MESSAGES = {Level.ERROR: 10, Level.WARNING: 2, Level.INFO: 1}
"""How many different messages a group of findings shows."""
MAX_INFO_FINDINGS = 10
"""If there are more findings of level Info, the grouped report only counts them."""
UNSUPPORTED_CODES = frozenset({FIELD_NOT_SUPPORTED, KIND_NOT_SUPPORTED})
"""Warnings about the limits of meshd, not about errors in the configuration. If there are many, the report only counts
them, so that they do not hide the errors."""
COUNT_ONLY_CODES = frozenset({IRRELEVANT_KIND, NO_OBJECT})
"""Codes of resources that do not configure a mesh. The report only counts them."""
MAX_LISTED_FILES = 3
"""The number of files that the line about such resources names."""
NO_FILE = "(not from a file)"
"""The heading of findings without a position, such as the problems that running proxies report."""


class _KnownCodes(Mapping[str, Code]):
    """All codes. Only their first use loads the analyzers, which takes longer than the rest of a command."""

    @property
    def _codes(self) -> Mapping[str, Code]:
        from meshd.analysis.analyzers import registry

        return registry.CODES

    def __getitem__(self, code: str) -> Code:
        return self._codes[code]

    def __iter__(self) -> Iterator[str]:
        return iter(self._codes)

    def __len__(self) -> int:
        return len(self._codes)


CODES = _KnownCodes()


@attrs.frozen
class Style:
    """The style of the report. ``width`` is the length of a line, 0 for no limit."""

    colour: bool = False
    width: int = 0
    show_all: str = "-o json"
    """How the user gets the findings that the report only counts."""

    def paint(self, text: str, colour: str) -> str:
        """Text in a colour of the terminal."""
        return f"\x1b[{colour}m{text}\x1b[0m" if self.colour else text


def report_lines(findings: Sequence[Finding], known_codes: Mapping[str, Code], style: Style) -> Iterator[str]:
    """The whole report without its last line."""
    counted, listed = _split_counted(findings)
    yield from _lines_by_file(listed, known_codes, style)
    yield from _footer_lines(counted, listed, known_codes, style)


def grouped_lines(findings: Sequence[Finding], known_codes: Mapping[str, Code], style: Style) -> Iterator[str]:
    """Like ``report_lines``, but the findings of a code are shown together if they are many, or if some are equal."""
    counted, listed = _split_counted(findings)
    infos = Counter(each.code for each in listed if each.level is Level.INFO)
    if infos.total() > MAX_INFO_FINDINGS:
        listed = [each for each in listed if each.level is not Level.INFO]
    groups: dict[tuple[Level, str], dict[str, list[Finding]]] = {}
    for finding in sorted(listed, key=lambda each: each.sort_key):
        groups.setdefault((finding.level, finding.code), {}).setdefault(_finding_text(finding), []).append(finding)
    ungrouped = {
        key for key, group in groups.items() if len(group) == sum(map(len, group.values())) <= MAX_SIMILAR_FINDINGS
    }
    yield from _lines_by_file([each for each in listed if (each.level, each.code) in ungrouped], known_codes, style)
    for (level, code), group in groups.items():
        if (level, code) not in ungrouped:
            yield f"{style.paint(level, COLOURS[level])}  {code}  {style.paint(_code_name(code, known_codes), BOLD)}".rstrip()
            yield from _group_lines(
                group, MAX_GROUP_MESSAGES[Level.ERROR if code in UNSUPPORTED_CODES else level], style
            )
            yield ""
    if infos.total() > MAX_INFO_FINDINGS:
        names = [f"{number} {code} {_code_name(code, known_codes)}".rstrip() for code, number in infos.most_common()]
        yield from indented_lines("", f"{infos.total()} infos: {printable_names(names)} (all with -o log).", style)
    yield from _footer_lines(counted, listed, known_codes, style)


def _group_lines(by_message: Mapping[str, Sequence[Finding]], limit: int, style: Style) -> Iterator[str]:
    """The most frequent messages of one code, each with its first places."""
    ordered = sorted(by_message.items(), key=lambda each: -len(each[1]))
    for message, findings in ordered[:limit]:
        places = [f"{each.resource} ({each.origin})" if each.resource else str(each.origin) for each in findings]
        yield from indented_lines("  ", message, style)
        yield from indented_lines("    ", printable_names(places), style)
    if hidden := sum(len(findings) for _, findings in ordered[limit:]):
        yield style.paint(f"  {hidden} more (all with -o log)", DIM)


def _code_name(code: str, known_codes: Mapping[str, Code]) -> str:
    return known_codes[code].name if code in known_codes else ""


def _finding_text(finding: Finding) -> str:
    return f"{finding.path}: {finding.message}" if finding.path else finding.message


def _lines_by_file(findings: Sequence[Finding], known_codes: Mapping[str, Code], style: Style) -> Iterator[str]:
    files: dict[str, list[Finding]] = {}
    common = _common_messages(findings)
    for finding in sorted(findings, key=lambda each: (each.origin, each.sort_key)):
        if _message_key(finding) not in common:
            files.setdefault(finding.origin.file, []).append(finding)
    for file, file_findings in files.items():
        yield style.paint(printable(file) or NO_FILE, BOLD)
        yield from _file_lines(file_findings, known_codes, style)
        yield ""
    for (level, code, message), places in common.items():
        yield style.paint(f"{len(places)} files", BOLD)
        yield f"  {style.paint(level, COLOURS[level])}  {code}"
        yield from indented_lines("    ", message, style)
        yield from indented_lines("    ", printable_names(places), style)
        yield ""


def _footer_lines(
    counted: Sequence[Finding], listed: Sequence[Finding], known_codes: Mapping[str, Code], style: Style
) -> Iterator[str]:
    """The number of findings that are only counted, and the advice."""
    if counted:
        yield from indented_lines("", _counted_summary(counted, style), style)
        yield ""
    hints = [
        (code, known_codes[code].hint)
        for code in _sorted_codes(listed)
        if code in known_codes and known_codes[code].hint
    ]
    if hints:
        yield style.paint("How to fix it", BOLD)
        for code, hint in hints:
            yield from indented_lines(f"  {code}  ", hint, style)
        yield ""


def _split_counted(findings: Sequence[Finding]) -> tuple[list[Finding], list[Finding]]:
    """The findings that are only counted, and the others."""
    counted = [each for each in findings if each.code in COUNT_ONLY_CODES and each.level is Level.INFO]
    return counted, [each for each in findings if each.code not in COUNT_ONLY_CODES or each.level is not Level.INFO]


def _counted_summary(findings: Sequence[Finding], style: Style) -> str:
    """One line about all resources that do not configure a mesh."""
    codes = ", ".join(sorted({finding.code for finding in findings}))
    return f"{_no_effect_text(findings)}, in {_file_names_text(findings)} ({codes}; all with {style.show_all})."


def _no_effect_text(findings: Sequence[Finding]) -> str:
    return f"{format_count(len(findings), 'resource is', 'resources are')} not mesh configuration"


def _file_names_text(findings: Sequence[Finding]) -> str:
    files = list(dict.fromkeys(finding.origin.file for finding in findings))
    more = len(files) - MAX_LISTED_FILES
    names = ", ".join(printable(file).rpartition("/")[2] or NO_FILE for file in files[:MAX_LISTED_FILES])
    return f"{names} and {format_count(more, 'more file')}" if more > 0 else names


def _message_key(finding: Finding) -> tuple[Level, str, str]:
    """The message without its place. A message about one resource also has no code."""
    return (finding.level, "" if finding.resource or not finding.origin.file else finding.code, finding.message)


def _common_messages(findings: Sequence[Finding]) -> dict[tuple[Level, str, str], list[str]]:
    """Messages that are the same in many files, with the names of the files."""
    places: dict[tuple[Level, str, str], dict[str, str]] = {}
    for finding in sorted(findings, key=lambda each: each.origin):
        places.setdefault(_message_key(finding), {}).setdefault(finding.origin.file, str(finding.origin))
    return {key: list(files.values()) for key, files in places.items() if key[1] and len(files) > MAX_SIMILAR_FINDINGS}


def printable_names(places: Sequence[str], *, limit: int = MAX_SIMILAR_FINDINGS) -> str:
    """The first few names."""
    return printable(first_names(places, limit))


def _sorted_codes(findings: Iterable[Finding]) -> list[str]:
    """The codes, beginning with the most serious."""
    return list(dict.fromkeys(finding.code for finding in sorted(findings, key=lambda each: each.sort_key)))


def _file_lines(findings: Sequence[Finding], known_codes: Mapping[str, Code], style: Style) -> Iterator[str]:
    listed, hidden = _condense_findings(findings)
    places = [_position_text(finding) for finding in listed]
    place_width = max((len(place) for place in places), default=0)
    level_width = max((len(finding.level) for finding in listed), default=0)
    for place, finding in zip(places, listed, strict=True):
        level = style.paint(f"{finding.level:<{level_width}}", COLOURS[finding.level])
        yield f"  {style.paint(f'{place:<{place_width}}', DIM)}  {level}  {finding.code}  {finding.resource}".rstrip()
        indent = " " * (place_width + 4)
        yield from indented_lines(indent, _finding_text(finding), style)
    for code, number in hidden.items():
        yield style.paint(f"  {number} more {code} {_code_name(code, known_codes)} (all with {style.show_all})", DIM)


def _position_text(finding: Finding) -> str:
    origin = finding.origin
    if not origin.line:
        return "-"
    return f"{origin.line}:{origin.column}" if origin.column else str(origin.line)


def _condense_findings(findings: Sequence[Finding]) -> tuple[list[Finding], dict[str, int]]:
    """The findings to show, and the number of hidden findings per code."""
    listed: list[Finding] = []
    seen = Counter[str]()
    for finding in findings:
        if finding.level is Level.INFO or finding.code in UNSUPPORTED_CODES:
            seen[finding.code] += 1
            if seen[finding.code] > MAX_SIMILAR_FINDINGS:
                continue
        listed.append(finding)
    return listed, {
        code: number - MAX_SIMILAR_FINDINGS for code, number in seen.items() if number > MAX_SIMILAR_FINDINGS
    }


def indented_lines(indent: str, text: str, style: Style) -> Iterator[str]:
    """Text with an indent, wrapped at the width. Words are never split."""
    if style.width < len(indent) + 20:
        yield indent + text
        return
    yield from wrap_text(text, style.width, indent, " " * len(indent), split_words=False)


def summary(
    findings: Sequence[Finding], subject: str, suppressed: int, skipped: str = "", *, only_new: bool = False
) -> str:
    """``2 errors, 1 warning in 14 documents of 3 files (1 suppressed)``. ``skipped``: what was not analyzed."""
    adjective = "new " if only_new else ""
    numbers = _level_counts(findings, adjective)
    suffix = f" ({suppressed} suppressed)" if suppressed else ""
    if skipped:
        return f"{numbers or f'No {adjective}findings'} in {subject}{suffix}; not analyzed: {skipped}."
    return f"{numbers or f'No {adjective}problems'} in {subject}{suffix}."


def new_path_line(path: Path, revision: str) -> str:
    """Says that a named path was compared with nothing."""
    problem = f"{revision} has no {path}, so it was not compared, and all its findings are new"
    return printable(f"{problem}. If it has moved, stage the move with `git add`, or name a directory above it.")


def excused_line(number: int) -> str:
    """Says why findings about what meshd does not support have a lower level."""
    subject = format_count(number, "finding only says", "findings only say")
    return f"{subject} what meshd does not support. That fails no comparison, because no file here is for meshd."


def old_findings_line(findings: Sequence[Finding], revision: str) -> str:
    """The number of findings that an earlier revision has too."""
    if not findings:
        return f"Compared with {printable(revision)}."
    return f"Already in {printable(revision)}: {_level_counts(findings)} (shown without --against)."


def _level_counts(findings: Iterable[Finding], adjective: str = "") -> str:
    counts = Counter(finding.level for finding in findings)
    levels = (level for level in (Level.ERROR, Level.WARNING, Level.INFO) if counts[level])
    return ", ".join(format_count(counts[level], adjective + level.lower()) for level in levels)


def log_lines(findings: Sequence[Finding]) -> Iterator[str]:
    """One line per finding, and one line per code for findings that are only counted."""
    counted, listed = _split_counted(findings)
    yield from map(log_line, listed)
    for code in _sorted_codes(counted):
        same_code = [each for each in counted if each.code == code]
        yield f"{Level.INFO.value} [{code}] ({_file_names_text(same_code)}) {_no_effect_text(same_code)} (all with -o json)"


def log_line(finding: Finding) -> str:
    """One finding in the format of istioctl."""
    origin = printable(str(finding.origin))
    subject = " ".join(part for part in (finding.resource, origin) if part)
    return f"{finding.level.value} [{finding.code}] ({subject}) {_finding_text(finding)}"
