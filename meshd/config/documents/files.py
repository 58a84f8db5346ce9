"""Selects the configuration files in a directory, and explains why a file cannot be read.

This module imports no large modules, because commands that only send files to a control plane use it too.
"""

from __future__ import annotations

import re
import stat
from pathlib import Path

from meshd.config.yaml.parser import DEFAULT_LIMITS
from meshd.text import to_utf8

YAML_SUFFIXES = (".yaml", ".yml")
SUFFIXES = (*YAML_SUFFIXES, ".json")


LARGE_FILE_SIZE = 4 * 1024 * 1024
"""Bytes. Larger files of a directory are often data of other programs, so they are read only if they have a resource."""
PEEK_SIZE = 64 * 1024
"""The number of bytes that are read from a large file, to decide whether it is configuration."""


_OBJECT_MARKER = b"apiVersion"


_URL = re.compile("^([a-z][a-z0-9+]+):/+")


_EDITOR_FILE = re.compile(
    r"\.?#.*|4913|.*(?:~|\.(?:bak|bck|backup|orig|save(?:\.[0-9]+)?|sw[a-p]|kate-swp|tmp)|___jb_(?:old|tmp)___)",
    re.IGNORECASE,
)
"""The backups and temporary files of Emacs, Vim, nano, Kate, JetBrains' editors, ``sed`` and ``patch``."""
_DOCUMENTATION_SUFFIXES = (".md", ".markdown", ".rst", ".adoc")
_FIRST_LINE = re.compile(rb"^[ \t]*+(?!#|---|%|\{\{|\{%)(\S.*)", re.MULTILINE)
_MAPPING_START = re.compile(rb"""[\[{]|(?:- +)?["']?[a-z][A-Za-z]*["']? *:(?:\s|$)""")
_RESOURCE_FIELDS = (re.compile(rb"""\bapiVersion["']? *:"""), re.compile(rb"""\bkind["']? *:"""))


def has_suffix(path: Path | str, suffixes: tuple[str, ...] = SUFFIXES) -> bool:
    """Whether a name ends with one of the suffixes, in any letter case."""
    return str(path).lower().endswith(suffixes)


def is_config_name(name: str) -> bool:
    """Whether meshd reads a file with this name when it finds the file in a directory."""
    return has_suffix(name) and not name.startswith(".")


def skipped_reason(path: Path | str) -> str:
    """The warning for a file of a directory that looks like configuration and is not read; "" for any other file."""
    file = Path(path)
    if is_config_name(file.name) or _EDITOR_FILE.fullmatch(file.name) or has_suffix(file, _DOCUMENTATION_SUFFIXES):
        return ""
    is_hidden = file.name.startswith(".")
    # Programs such as rsync, and meshd itself, write to a hidden file with a random suffix, and then rename it.
    if (is_hidden and not has_suffix(file)) or not _looks_like_resources(file):
        return ""
    reason = "begins with a dot" if is_hidden else "does not end in .yaml, .yml or .json"
    return f"this file looks like configuration, but it is not read, because its name {reason}: rename or remove it"


def _looks_like_resources(file: Path) -> bool:
    """A script or a text that only quotes a resource does not begin like YAML or JSON."""
    try:
        # Since Python 3.14, ``is_file`` hides all errors.
        if not stat.S_ISREG(file.stat().st_mode):
            return False
        start = peek(file)
    except FileNotFoundError:
        return False
    except OSError:
        return any(suffix in SUFFIXES for suffix in map(str.lower, file.suffixes))
    first = _FIRST_LINE.search(start)
    return bool(first and _MAPPING_START.match(first[1])) and all(field.search(start) for field in _RESOURCE_FIELDS)


def peek(file: Path) -> bytes:
    """The beginning of a file, as UTF-8."""
    with file.open("rb") as stream:
        return to_utf8(stream.read(PEEK_SIZE))


def begins_with_an_object(path: Path | str) -> bool:
    """Whether a large file is probably configuration. Schemas have the marker, too, but later and with indentation."""
    marker = b"\n%b:" % _OBJECT_MARKER
    try:
        if _OBJECT_MARKER in peek(Path(path)):
            return True
        with Path(path).open("rb") as stream:
            end = b""
            while stream.tell() < DEFAULT_LIMITS.max_bytes and (piece := stream.read(LARGE_FILE_SIZE)):
                if marker in end + piece:
                    return True
                end = piece[-len(marker) :]
    except OSError:
        return True
    return False


def as_typed(path: Path | str) -> str:
    """A path or URL as the operator typed it; ``Path`` removes one slash from a URL."""
    return _URL.sub(r"\1://", str(path))


def read_problem(path: Path | str, error: OSError) -> str:
    """The reason why a file or directory cannot be read, and how to fix it."""
    match error:
        case PermissionError():
            return "permission denied; give the user that runs meshd read permission"
        case FileNotFoundError() if "://" in (url := as_typed(path)):
            return f"meshd reads files, not URLs: use a pipe, such as `curl -fsSL {url} | meshd ... -`"
        case FileNotFoundError():
            return "there is no such file or directory"
        case _:
            return (error.strerror or str(error)).lower()
