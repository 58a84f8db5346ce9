"""Explains why a proxy cannot start with the files of ``--config``."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from meshd.config.documents.files import as_typed, peek
from meshd.config.documents.source import SourceSet
from meshd.config.documents.starter import MINIMAL_GATEWAY, detect_proxy
from meshd.config.kinds.problems import NO_OBJECT
from meshd.config.model.findings import Finding
from meshd.errors import UNUSABLE, StartError
from meshd.text import format_count

INIT_HINT = "`meshd init` writes a starter config/ and gw.yaml"


def start_error(paths: Sequence[str], sources: SourceSet, errors: Sequence[Finding], *, is_gateway: bool) -> StartError:
    """The error for files with ``errors``, or without any resource."""
    problem = f"no configuration in {', '.join(paths)}"
    if errors:
        problem = f"{format_count(len(errors), 'error')} in the configuration: {errors[0]}"
    files = [each.origin.file for each in errors] or [each.file for each in sources.entries]
    text = ""
    if files and not any(each.key for each in sources.entries if each.file == files[0]):
        with suppress(OSError):
            text = peek(Path(files[0])).decode(errors="replace") if Path(files[0]).is_file() else ""
    # Resources with a syntax error may mention another proxy, as each EnvoyFilter does.
    proxy = "" if errors and "apiVersion" in text else detect_proxy(text)
    if proxy:
        problem = f"{files[0]} looks like configuration for {proxy}"
    if proxy or (text and errors and (errors[0].code == NO_OBJECT or "kind" not in text)):
        problem += f"\nmeshd reads Istio and Gateway API resources. In a new directory, {INIT_HINT}."
        if is_gateway:
            problem += f"\nThis minimal file forwards port 8000 to port 8080:\n\n{MINIMAL_GATEWAY.rstrip()}"
    elif not errors or any(map(_is_missing, paths)):
        problem += f"; {INIT_HINT}"
    return StartError(problem, exit_code=UNUSABLE)


def _is_missing(path: str) -> bool:
    with suppress(OSError):
        return "://" not in as_typed(path) and not Path(path).exists()
    return False
