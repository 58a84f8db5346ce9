"""Findings as text: sorted by file, with advice at the end. Pure."""

from __future__ import annotations

import textwrap
from collections.abc import Iterable, Iterator, Mapping, Sequence

import attrs

from meshd.analysis.analyzers.istio.help import FindingHelp
from meshd.config.kinds.problems import FIELD_NOT_SUPPORTED, KIND_NOT_SUPPORTED, KIND_OF_NO_CONCERN, NO_OBJECT, Level
from meshd.config.model.codes import CODES
from meshd.config.model.findings import Finding
from meshd.text import printable

COLOURS = {Level.ERROR: "31", Level.WARNING: "33", Level.INFO: "36"}
BOLD, DIM = "1", "2"

MOST_ALIKE = 3
"""How many findings of level Info with the same code are shown per file, and how many files are named for one message.
The report only counts the others."""
OF_MESHD = frozenset({FIELD_NOT_SUPPORTED, KIND_NOT_SUPPORTED})
"""Warnings about the limits of meshd, not about errors in the configuration. If there are many, the report only counts
them, so that they do not hide the errors."""
COUNTED = frozenset({KIND_OF_NO_CONCERN, NO_OBJECT})
"""Codes of resources that do not configure a mesh. The report only counts them."""
MOST_NAMES = 3
"""Codes of files that contain nothing else."""


@attrs.frozen
class Style:
    """The style of the report. ``width`` is the length of a line, 0 for no limit."""

    colour: bool = False
    width: int = 0

    def paint(self, text: str, colour: str) -> str:
        """Text in a colour of the terminal."""
        return f"\x1b[{colour}m{text}\x1b[0m" if self.colour else text


def lines(findings: Sequence[Finding], advice: Mapping[str, FindingHelp], style: Style) -> Iterator[str]:
    """The whole report without its last line."""
    passed, shown = _parted(findings)
    files: dict[str, list[Finding]] = {}
    common = _common(shown)
    for finding in sorted(shown, key=lambda each: (each.origin, each.sort_key)):
        if _gist(finding) not in common:
            files.setdefault(finding.origin.file, []).append(finding)
    for file, own in files.items():
        yield style.paint(printable(file) or "(nowhere)", BOLD)
        yield from _file(own, style)
        yield ""
    for (level, code, message), places in common.items():
        yield style.paint(f"{len(places)} files", BOLD)
        yield f"  {style.paint(level, COLOURS[level])}  {code}"
        yield from _wrapped("    ", message, style)
        yield from _wrapped("    ", _some(places), style)
        yield ""
    if passed:
        yield from _wrapped("", _passed_over(passed), style)
        yield ""
    remedies = [(code, advice[code].remedy) for code in _codes(shown) if code in advice and advice[code].remedy]
    if remedies:
        yield style.paint("How to fix it", BOLD)
        for code, remedy in remedies:
            yield from _wrapped(f"  {code}  ", remedy, style)
        yield ""


def _parted(findings: Sequence[Finding]) -> tuple[list[Finding], list[Finding]]:
    """The findings that are only counted, and the others."""
    passed = [each for each in findings if each.code in COUNTED and each.level is Level.INFO]
    return passed, [each for each in findings if each.code not in COUNTED or each.level is not Level.INFO]


def _passed_over(findings: Sequence[Finding]) -> str:
    """One line about all resources that do not configure a mesh."""
    codes = ", ".join(sorted({finding.code for finding in findings}))
    return f"{_without_effect(findings)}, in {_files(findings)} ({codes}; all with -o json)."


def _without_effect(findings: Sequence[Finding]) -> str:
    return f"{'1 resource configures' if len(findings) == 1 else f'{len(findings)} resources configure'} no proxy"


def _files(findings: Sequence[Finding]) -> str:
    files = list(dict.fromkeys(finding.origin.file for finding in findings))
    names = ", ".join(printable(file).rpartition("/")[2] or "(nowhere)" for file in files[:MOST_NAMES])
    return f"{names} and {len(files) - MOST_NAMES} more files" if len(files) > MOST_NAMES else names


def _gist(finding: Finding) -> tuple[Level, str, str]:
    """The message without its place. A message about one resource also has no code."""
    return (finding.level, "" if finding.resource or not finding.origin.file else finding.code, finding.message)


def _common(findings: Sequence[Finding]) -> dict[tuple[Level, str, str], list[str]]:
    """Messages that are the same in many files, with the names of the files."""
    places: dict[tuple[Level, str, str], dict[str, str]] = {}
    for finding in sorted(findings, key=lambda each: each.origin):
        places.setdefault(_gist(finding), {}).setdefault(finding.origin.file, str(finding.origin))
    return {gist: list(files.values()) for gist, files in places.items() if gist[1] and len(files) > MOST_ALIKE}


def _some(places: Sequence[str]) -> str:
    """The first few names."""
    more = f" and {len(places) - MOST_ALIKE} more" if len(places) > MOST_ALIKE else ""
    return printable(", ".join(places[:MOST_ALIKE])) + more


def _codes(findings: Iterable[Finding]) -> list[str]:
    """The codes, beginning with the most serious."""
    return list(dict.fromkeys(finding.code for finding in sorted(findings, key=lambda each: each.sort_key)))


def _file(findings: Sequence[Finding], style: Style) -> Iterator[str]:
    shown, hidden = _condensed(findings)
    places = [_place(finding) for finding in shown]
    place_width = max((len(place) for place in places), default=0)
    level_width = max((len(finding.level) for finding in shown), default=0)
    for place, finding in zip(places, shown, strict=True):
        level = style.paint(f"{finding.level:<{level_width}}", COLOURS[finding.level])
        yield f"  {style.paint(f'{place:<{place_width}}', DIM)}  {level}  {finding.code}  {finding.resource}".rstrip()
        indent = " " * (place_width + 4)
        message = f"{finding.path}: {finding.message}" if finding.path else finding.message
        yield from _wrapped(indent, message, style)
    for code, number in hidden.items():
        name = CODES[code].name if code in CODES else ""
        yield style.paint(f"  {number} more {code} {name} (all with -o json)", DIM)


def _place(finding: Finding) -> str:
    origin = finding.origin
    if not origin.line:
        return "-"
    return f"{origin.line}:{origin.column}" if origin.column else str(origin.line)


def _condensed(findings: Sequence[Finding]) -> tuple[list[Finding], dict[str, int]]:
    """The findings to show, and the number of hidden findings per code."""
    shown: list[Finding] = []
    seen: dict[str, int] = {}
    for finding in findings:
        if finding.level is Level.INFO or finding.code in OF_MESHD:
            seen[finding.code] = seen.get(finding.code, 0) + 1
            if seen[finding.code] > MOST_ALIKE:
                continue
        shown.append(finding)
    return shown, {code: number - MOST_ALIKE for code, number in seen.items() if number > MOST_ALIKE}


def _wrapped(indent: str, text: str, style: Style) -> Iterator[str]:
    """Text with an indent, wrapped at the width. Words are never broken."""
    if style.width < len(indent) + 20:
        yield indent + text
        return
    yield from textwrap.wrap(
        text,
        style.width,
        initial_indent=indent,
        subsequent_indent=" " * len(indent),
        break_long_words=False,
        break_on_hyphens=False,
    )


def summary(findings: Sequence[Finding], what: str, suppressed: int) -> str:
    """``2 errors, 1 warning in 14 documents of 3 files (1 suppressed)``."""
    numbers = []
    for level in (Level.ERROR, Level.WARNING, Level.INFO):
        number = sum(finding.level is level for finding in findings)
        if number:
            numbers.append(f"{number} {level.lower()}{'' if number == 1 else 's'}")
    quiet = f" ({suppressed} suppressed)" if suppressed else ""
    return f"{', '.join(numbers) or 'No problems'} in {what}{quiet}."


def log_lines(findings: Sequence[Finding]) -> Iterator[str]:
    """One line per finding, and one line per code for findings that are only counted."""
    passed, shown = _parted(findings)
    yield from map(log_line, shown)
    for code in _codes(passed):
        alike = [each for each in passed if each.code == code]
        yield f"{Level.INFO.value} [{code}] ({_files(alike)}) {_without_effect(alike)} (all with -o json)"


def log_line(finding: Finding) -> str:
    """One finding in the format of istioctl."""
    where = printable(str(finding.origin))
    named = " ".join(part for part in (finding.resource, where) if part)
    message = f"{finding.path}: {finding.message}" if finding.path else finding.message
    return f"{finding.level.value} [{finding.code}] ({named}) {message}"
