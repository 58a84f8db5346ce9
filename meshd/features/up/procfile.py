"""Parses a Procfile: one ``NAME: COMMAND`` on each line. Pure.

Source: https://devcenter.heroku.com/articles/procfile. Other tools skip a line that they cannot parse, so that a
process is missing without a message. Here, such a line is an error.
"""

from __future__ import annotations

import re
from typing import Final

import attrs

from meshd.errors import ConfigError

EXAMPLE: Final = """\
  web: npm run dev
  api: python3 -m http.server $PORT"""
MAX_NAME_LENGTH: Final = 63
"""That of a DNS label (RFC 1035)."""
_NAME: Final = re.compile(r"[A-Za-z0-9_-]+")
_UNQUOTED_NO_BREAK_SPACE: Final = re.compile(r"""[^"'#]*\xa0""")


@attrs.frozen
class Entry:
    """One line of a Procfile."""

    name: str
    command: str

    @property
    def service(self) -> str:
        """The name in the mesh, which must be valid in a host name."""
        return self.name.lower().replace("_", "-").strip("-")


def parse_procfile(text: str, file: str) -> tuple[Entry, ...]:
    """The entries of a text, in order.

    Raises:
        ConfigError: a line is invalid, or there is no entry.
    """
    entries = []
    line_numbers: dict[str, int] = {}
    for number, raw_line in enumerate(text.split("\n"), 1):
        line = raw_line.strip()
        if not line or line.startswith("#"):
            continue
        origin = f"{file}:{number}"
        entry = _parse_line(line, origin)
        first = line_numbers.setdefault(entry.service, number)
        if first != number:
            raise ConfigError(f"line {first} already defines the service {entry.service}: rename one", origin=origin)
        entries.append(entry)
    if not entries:
        raise ConfigError(f"it has no process. Write one on each line, for example:\n\n{EXAMPLE}", origin=file)
    return tuple(entries)


def _parse_line(line: str, origin: str) -> Entry:
    name, colon, command = line.partition(":")
    entry = Entry(name.strip(), command.strip())
    if not colon or not entry.name or len(entry.name.split()) > 1:
        problem = f"expected NAME: COMMAND, as in `web: npm run dev`, but found {line[:80]!r}"
    elif not _NAME.fullmatch(entry.name) or not 0 < len(entry.service) <= MAX_NAME_LENGTH:
        problem = f"{entry.name[:80]!r} is not a valid name: use up to {MAX_NAME_LENGTH} letters, digits, - and _"
    elif entry.service.isdigit():
        problem = f"{entry.name!r} is not a valid name, because it would be a part of an IP address: add a letter"
    elif not entry.command or entry.command.startswith("#"):
        problem = f"{entry.name} has no command: write it after the colon, on the same line"
    elif entry.command.endswith("\\"):
        problem = "a command cannot continue on the next line: join the lines, or move the command to a script"
    elif _UNQUOTED_NO_BREAK_SPACE.match(entry.command):
        problem = "the command has a no-break space, as text from a web page often does: type its spaces again"
    else:
        return entry
    raise ConfigError(problem, origin=origin)
