"""Renders a chart or a kustomization with the user's own program, without network and without plugins."""

from __future__ import annotations

import contextlib
import hashlib
import os
import re
import shutil
import signal
import subprocess
import tempfile
import threading
from collections.abc import Callable, Hashable, Mapping, Sequence
from pathlib import Path
from typing import Final

import attrs

from meshd.analysis.repository.charts import with_dependencies
from meshd.analysis.repository.listing import read_bytes
from meshd.analysis.repository.packages import Package, Tool
from meshd.analysis.repository.skipped import UNUSED, SkippedInput
from meshd.config.extensions.registry import KINDS
from meshd.config.kinds.problems import Level
from meshd.config.kinds.registry import FOREIGN_KINDS, GATEWAY_API, MESHD
from meshd.config.yaml.parser import DEFAULT_LIMITS, parse, peek_kind

RENDERED: Final = " (rendered)"
"""The end of the name of an output."""
RENDER_TIMEOUT: Final = 120.0
"""Seconds for one directory. kustomize needs about 20 s for all of Kubeflow."""
MAX_ERROR_LENGTH: Final = 180
"""The number of characters that are shown of a program's error."""
MAX_CRD_SIZE: Final = 16 * 1024
"""Bytes. Larger CustomResourceDefinitions are left out: they are most of the output, and configure no proxy."""
MAX_REPEATED_KEYS: Final = 16
"""The number of repeated keys that are removed from one document. Each one needs another reading."""

_NO_PROXY_SERVER: Final = "http://127.0.0.1:0"
OFFLINE_ENVIRONMENT: Final = {
    # No server can listen at port 0, so a download fails, for example that of a schema which a chart names.
    **dict.fromkeys(("HTTP_PROXY", "HTTPS_PROXY", "http_proxy", "https_proxy"), _NO_PROXY_SERVER),
    **dict.fromkeys(("NO_PROXY", "no_proxy"), ""),
    **dict.fromkeys(("KUBECONFIG", "HELM_PLUGINS"), os.devnull),
    "GIT_ALLOW_PROTOCOL": "none",
    "HELM_NO_PLUGINS": "1",
    # The user's defaults for kubectl could enable plugins.
    "KUBERC": "off",
}

_DOCUMENT: Final = re.compile(rb"^(?=---$)", re.MULTILINE)
_SOURCE: Final = re.compile(rb"---\n# Source: [^/\n]+/(.+)")
_RELEASE: Final = re.compile(r"[a-z0-9](?:[a-z0-9-]{0,51}[a-z0-9])?")
_ONE_LINE: Final = re.compile(rb"( *)[\w\"'][^ ]*: +[^ \n|>].*\n(?!\1 )")
_MISSING_DEPENDENCY: Final = re.compile(r"missing in charts/ directory: (.+)")


@attrs.frozen
class RenderResult:
    """The output for one package, by the name under which findings show it, or why there is none."""

    texts: Mapping[str, bytes] = attrs.field(factory=dict, repr=False)
    findings: tuple[SkippedInput, ...] = ()
    sources: frozenset[str] = frozenset()
    """The real paths of the templates that have output."""
    has_failed: bool = False
    """Whether the program has rejected the package's files."""


class _RenderError(Exception):
    """The program gave no result. Raised and caught only in this module."""

    def __init__(self, message: str, summary: str = "", *, is_failure: bool = False) -> None:
        super().__init__(message)
        self.summary = summary
        self.is_failure = is_failure


class RenderCache:
    """The outputs for the packages of one revision. Another revision needs to render only those that differ."""

    def __init__(self) -> None:
        self._outputs: dict[Hashable, bytes] = {}

    def run(self, package: Package, namespace: str, timeout: float) -> bytes:
        """The output of the package's program."""
        key = (package.tool, namespace, digest_of(package))
        if key not in self._outputs:
            self._outputs[key] = _run_tool(package, namespace, timeout)
        return self._outputs[key]


def digest_of(package: Package, content_of: Callable[[str], bytes] = read_bytes) -> bytes:
    """Identifies the files that a package's program reads, wherever the package is."""
    own = os.path.realpath(package.directory)
    digest = hashlib.sha256()
    for file in package.inputs():
        if content := content_of(file):
            digest.update(os.fsencode(os.path.relpath(file, own)))
            digest.update(hashlib.sha256(content).digest())
    return digest.digest()


def render(
    package: Package, namespace: str, timeout: float = RENDER_TIMEOUT, cache: RenderCache | None = None
) -> RenderResult:
    """Render a package. A chart gets its default values, and its own name as the name of the release."""
    if package.skip_reason:
        level = Level.WARNING if package.skip_reason == UNUSED else Level.ERROR
        return RenderResult(findings=(package.skip_reason.finding(package.directory, level),))
    try:
        if cache is None:
            output = _run_tool(package, namespace, timeout)
        else:
            output = cache.run(package, namespace, timeout)
    except _RenderError as error:
        finding = package.skipped(str(error), Level.ERROR, error.summary)
        return RenderResult(findings=(finding,), has_failed=error.is_failure)
    documents: dict[str, list[bytes]] = {}
    file = package.directory
    for document in _DOCUMENT.split(output):
        if package.tool is Tool.HELM and (source := _SOURCE.match(document)):
            file = str(Path(package.directory, source[1].decode(errors="replace")))
            document = _without_repeated_keys(document)  # noqa: PLW2901
        unused = len(document) > MAX_CRD_SIZE and _is_definition(document)
        documents.setdefault(file, []).append(b"\n" * document.count(b"\n") if unused else document)
    texts = {file + RENDERED: b"".join(parts) for file, parts in documents.items()}
    return RenderResult(texts, sources=frozenset(map(os.path.realpath, documents)))


def _is_definition(document: bytes) -> bool:
    return peek_kind(document.decode(errors="replace")) == "CustomResourceDefinition"


def _without_repeated_keys(document: bytes) -> bytes:
    """Helm installs the last value of a key. Charts often repeat a label, because two helpers write it."""
    if _is_definition(document):
        return document
    lines = document.split(b"\n")
    for _ in range(MAX_REPEATED_KEYS):
        first = next((each.first_line - 1 for each in parse(document).problems if each.first_line), None)
        if first is None:
            break
        if not _ONE_LINE.match(b"\n".join(lines[first : first + 2])):
            break
        lines[first] = b""
        document = b"\n".join(lines)
    return document


def api_versions() -> list[str]:
    """What meshd adds to ``.Capabilities.APIVersions`` of a cluster: each version alone, and with each of its kinds."""
    kinds = (each for each in (*KINDS, *FOREIGN_KINDS) if each.group.endswith((".istio.io", GATEWAY_API, MESHD)))
    pairs = [(f"{each.group}/{version}", each.name) for each in kinds for version in each.versions]
    return sorted({name for version, kind in pairs for name in (version, f"{version}/{kind}")})


def _run_tool(package: Package, namespace: str, timeout: float) -> bytes:
    # An absolute path is never taken for a flag, a URL or a chart of a repository.
    directory = Path(os.path.realpath(package.directory))
    with tempfile.TemporaryDirectory(prefix="meshd-") as scratch:
        if package.tool is Tool.HELM:
            try:
                directory = with_dependencies(directory, Path(scratch, "chart"))
            except OSError as error:
                raise _RenderError(f"its dependencies cannot be linked in {scratch}: {error.strerror}") from error
        return _run_program(_render_command(package, str(directory), namespace), timeout)


def _render_command(package: Package, directory: str, namespace: str) -> list[str]:
    if package.tool is Tool.HELM:
        release = package.name if _RELEASE.fullmatch(package.name) else "release"
        versions = f"--api-versions={','.join(api_versions())}"
        # Helm reads the value of this flag as a line of CSV.
        values = ('--values="{}"'.format(file.replace('"', '""')) for file in package.values)
        commands = [["helm", "template", release, directory, f"--namespace={namespace}", versions, *values]]
    else:
        commands = [["kustomize", "build", directory], ["kubectl", "kustomize", directory]]
    for name, *arguments in commands:
        if program := shutil.which(name):
            return [program, *arguments]
    raise _RenderError(f"install {' or '.join(each[0] for each in commands)}, or add it to PATH")


def _run_program(command: Sequence[str], timeout: float) -> bytes:
    """The output of a program, within the limits for time and size."""
    name, limit = Path(command[0]).name, DEFAULT_LIMITS.max_bytes
    with tempfile.TemporaryFile() as errors:
        try:
            process = subprocess.Popen(  # noqa: S603 - The arguments are a list, and no shell reads them.
                command,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=errors,
                env={**os.environ, **OFFLINE_ENVIRONMENT},
                start_new_session=True,
            )
        except OSError as error:
            raise _RenderError(f"{name} cannot be started: {error.strerror}") from error
        timer = threading.Timer(timeout, _kill_group, (process,))
        with process:
            assert process.stdout is not None
            timer.start()
            try:
                output = process.stdout.read(limit + 1)
                if len(output) > limit:
                    raise _RenderError(f"{name} wrote more than {limit} bytes")
                status = process.wait()
            finally:
                timer.cancel()
                _kill_group(process)
        if status == -signal.SIGKILL:
            raise _RenderError(f"{name} was killed; the time limit is {timeout:g} s")
        if status:
            errors.seek(0)
            raise _program_error(name, status, errors.read(limit).decode(errors="replace"))
    return output


def _kill_group(process: subprocess.Popen[bytes]) -> None:
    if process.returncode is None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)


def _program_error(name: str, status: int, errors: str) -> _RenderError:
    """The error of a program as one line, without the warnings before it."""
    if missing := _MISSING_DEPENDENCY.search(errors):
        problem, fix = "its dependencies are missing", "run `helm dependency build` first"
        return _RenderError(f"{problem} ({missing[1][:MAX_ERROR_LENGTH]}): {fix}", f"{problem}: {fix}")
    start = re.search(r"^error: ", errors, re.IGNORECASE | re.MULTILINE)
    text = " ".join(errors[start.end() if start else 0 :].partition("Use --debug")[0].split())
    if not text:
        return _RenderError(f"{name} exited with status {status}")
    if len(text) > MAX_ERROR_LENGTH:
        # Both programs write the place first and the cause last.
        text = f"{text[: MAX_ERROR_LENGTH // 3]} ... {text[-MAX_ERROR_LENGTH * 2 // 3 :]}"
    advice = "; if it needs values, use `helm template -f VALUES | meshd analyze -`" if name == Tool.HELM else ""
    return _RenderError(f"{name} failed: {text}{advice}", f"{name} failed", is_failure=True)
