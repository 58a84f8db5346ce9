"""``meshd get``, ``apply``, ``edit``, ``delete``, ``diff``, ``history``, ``rollback`` and ``wait``: reads and changes the mesh's configuration through the control plane.

Label selectors have the forms ``a=b``, ``a!=b``, ``a in (b, c)``, ``a notin (b, c)``, ``a`` and ``!a``. All
conditions must match. Source: Kubernetes' "Labels and Selectors".
"""

from __future__ import annotations

import json
import math
import re
import shlex
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

import attrs

from meshd.cli.clients.control import CONTROL_LIMITS, query_control_plane, resolve_control_plane
from meshd.cli.output import print_message
from meshd.disk import bounded
from meshd.errors import UNUSABLE, ConfigError, MeshdError, StartError
from meshd.net.clients.service import ServiceError, response_error_message
from meshd.protocol.messages.operator import (
    MAX_UPLOAD_SIZE,
    FindingRow,
    ObjectRow,
    ObjectsRequest,
    ObjectsResponse,
    WaitRequest,
    WaitResponse,
)
from meshd.protocol.messages.proxy import write
from meshd.streams import wait_for_readers
from meshd.text import NotText, json_object, read_text
from meshd.units import MIB

if TYPE_CHECKING:
    from meshd.config.model.findings import Finding


_PART: Final = re.compile(r"(?:[^,(]|\([^)]*\))+")
_KEY: Final = r"([A-Za-z0-9][\w./-]*)"
_SET: Final = re.compile(rf"{_KEY}\s+(in|notin)\s*\(([^()]*)\)")
_EQUAL: Final = re.compile(rf"{_KEY}\s*(==?|!=)\s*([\w.-]*)")
_EXISTS: Final = re.compile(rf"(!?)\s*{_KEY}")


@attrs.frozen
class LabelRequirement:
    """A condition for one label."""

    key: str
    values: frozenset[str] | None = None
    """The values; None means any value."""
    negated: bool = False

    def matches(self, labels: Mapping[str, str]) -> bool:
        """Whether the labels match. A missing label matches all conditions that exclude values."""
        matches = self.key in labels if self.values is None else labels.get(self.key) in self.values
        return matches is not self.negated


def read_selector(text: str) -> tuple[LabelRequirement, ...]:
    """Parse a selector. "" has no conditions.

    Raises:
        ConfigError: it is not valid.
    """
    if not text.strip():
        return ()
    parts = _PART.findall(text)
    if ",".join(parts) != text:
        # An unset shell variable would otherwise select more resources.
        raise ConfigError(f"{text[:80]!r} is not a label selector: a condition is empty or incomplete")
    return tuple(_read_requirement(part.strip()) for part in parts)


def _read_requirement(part: str) -> LabelRequirement:
    if match := _SET.fullmatch(part):
        key, word, values = match.groups()
        return LabelRequirement(key, frozenset(each.strip() for each in values.split(",")), word == "notin")
    if match := _EQUAL.fullmatch(part):
        key, sign, value = match.groups()
        return LabelRequirement(key, frozenset({value}), sign == "!=")
    if match := _EXISTS.fullmatch(part):
        return LabelRequirement(match[2], None, bool(match[1]))
    raise ConfigError(f"{part[:80]!r} is not a label selector: expected KEY=VALUE, as in app=reviews,version!=v1")


LIMITS: Final = attrs.evolve(CONTROL_LIMITS, answer=120.0, total=120.0, tries=1)
"""Seconds. The control plane analyzes a large mesh completely before it changes it."""
SECONDS_PER_MIB: Final = 30
"""Additional seconds for a large request. On a busy machine, the control plane needs 10 to 30 seconds for each MiB."""
LARGE_MIB: Final = 4
"""The size in MiB from which a message says that the request takes time."""
LONG_POLL_TIMEOUT: Final = 10
"""Seconds for one waiting request to the control plane."""
WAIT_PAUSE: Final = 0.5
"""Seconds between two such requests."""
FALLBACK_HINT: Final = "use the files in its store directly"

WRITABLE_ORIGINS: Final = ("applied/", "kubernetes://")
"""The origin of resources that the control plane can change. Others are in files that users edit."""

T = TypeVar("T")


class RequestRejected(StartError):
    """The control plane rejects the request. ``findings`` are the errors of the resources."""

    def __init__(self, message: str, findings: tuple[Finding, ...], exit_code: int) -> None:
        super().__init__(message, exit_code=exit_code)
        self.findings = findings


class OutdatedPlan(RequestRejected):
    """Another change came first. Nothing is written, and a new plan can succeed."""


def send_request(control: str, kind: type[T], path: str, request: Any = None) -> T:
    """Send a request to the control plane.

    Args:
        control: As for ``resolve_control_plane``.
        kind: The type of the response.
        path: ``objects``, ``apply``, ...
        request: The request.

    Raises:
        RequestRejected: the control plane rejects the request, and says why.
        UnknownResult: a change was sent, and may or may not have been made.
        StartError: it does not respond, or this user may not use it (exit code 69).
    """
    body = None if request is None else write(request)
    size_mib = len(body or b"") // MIB
    extra_time = SECONDS_PER_MIB * size_mib
    limits = attrs.evolve(LIMITS, answer=LIMITS.answer + extra_time, total=LIMITS.total + extra_time)
    service = resolve_control_plane(control, fallback_hint=FALLBACK_HINT, limits=limits)
    if body is not None and len(body) > MAX_UPLOAD_SIZE:
        raise MeshdError(
            f"the request is too large: {len(body)} bytes, the maximum is {MAX_UPLOAD_SIZE}; send fewer files at a time"
        )
    if size_mib >= LARGE_MIB:
        sys.stderr.write(
            f"meshd: sending {size_mib} MiB; the control plane checks all resources before it changes any of"
            " them, which can take a few minutes\n"
        )
    try:
        return query_control_plane(service, kind, path, body, fallback_hint=FALLBACK_HINT)
    except ServiceError as error:
        raise _rejection_of(error) from error


def find_resources(
    control: str,
    objects: Mapping[str, Sequence[str]],
    namespace: str,
    selector: str,
    *,
    texts: bool = False,
    annotation: str = "",
) -> ObjectsResponse:
    """Resources of the configuration, and a version that is not newer than any of them.

    Args:
        control: As for ``send_request``.
        objects: Names by kind. No names mean all of the kind, and no kind means all kinds.
        namespace: The namespace; "" means all.
        selector: The labels that they must have.
        texts: Whether to return their YAML, too.
        annotation: The control plane may omit the resources that do not have this annotation.

    Raises:
        MeshdError: a named resource does not exist. Otherwise as ``send_request``.
    """
    requirements = read_selector(selector)
    path = f"objects?annotation={annotation}" if annotation else "objects"
    selected: list[ObjectRow] = []
    version = ""
    for kind, names in objects.items():
        name = names[0] if len(names) == 1 else ""
        request = ObjectsRequest(kind, name, namespace, texts or bool(requirements))
        response = send_request(control, ObjectsResponse, path, request)
        rows, version = response.objects, version or response.version
        for missing in {*names} - {row.name for row in rows}:
            where = f" in the namespace {namespace}" if namespace else ""
            raise MeshdError(f"there is no {kind} {missing}{where}{_suggestion(control, kind, missing)}")
        selected += (row for row in rows if not names or row.name in names)
    return ObjectsResponse(
        version, tuple(row for row in selected if not requirements or _has_labels(row, requirements))
    )


def _suggestion(control: str, kind: str, name: str) -> str:
    """A suggestion for a name that does not exist."""
    from meshd.config.kinds.conversion import suggestion

    others = send_request(control, ObjectsResponse, "objects", ObjectsRequest(kind)).objects
    namespaces = sorted(row.namespace for row in others if row.name == name)
    return f"; it exists in {', '.join(namespaces)}" if namespaces else suggestion(name, {row.name for row in others})


def _has_labels(row: ObjectRow, requirements: Sequence[LabelRequirement]) -> bool:
    labels = (json.loads(row.value).get("metadata") or {}).get("labels") or {}
    return all(each.matches(labels) for each in requirements)


def text_to_edit(control: str, kind: str, name: str, namespace: str) -> str:
    """The YAML of a resource, if it can be changed and applied again.

    Raises:
        MeshdError: the resource does not exist, or must be changed in another place. Otherwise as ``send_request``.
    """
    rows = find_resources(control, {kind: [name]}, namespace, "", texts=True).objects
    if len(rows) > 1:
        raise MeshdError(f"{len(rows)} resources are named {name}: name the kind with its group, as in gateway.GROUP")
    (row,) = rows
    if not row.origin.startswith(WRITABLE_ORIGINS):
        is_file = row.origin.rpartition(":")[2].isdigit()
        where = (
            f"is defined in {row.origin}: edit it there" if is_file else f"cannot be edited: it comes from {row.origin}"
        )
        raise MeshdError(f"{row.kind} {row.namespace}/{row.name} {where}")
    if row.kind == "Secret" or "resourceVersion" not in json.loads(row.value)["metadata"]:
        raise MeshdError(
            f"{row.kind} {row.namespace}/{row.name} cannot be edited here, because meshd does not show all of it: change it at its source"
        )
    return row.text


def _rejection_of(error: ServiceError) -> RequestRejected:
    body = json_object(error.body) or {}
    try:
        rows = [FindingRow(**each) for each in body.get("findings", ())]
    except TypeError:
        rows = []
    exit_code = UNUSABLE if body.get("code") == "unusable" else 1
    kind = OutdatedPlan if body.get("outdated") else RequestRejected
    return kind(response_error_message(error.body, max_length=4000), findings_of(rows), exit_code)


def findings_of(rows: Sequence[FindingRow]) -> tuple[Finding, ...]:
    """Convert the findings of the control plane to this program's type."""
    if not rows:
        return ()
    # Most changes have no findings.
    from meshd.cli.analyze.remote import finding_of

    return tuple(map(finding_of, rows))


def wait_for_version(control: str, request: WaitRequest, timeout: float) -> WaitResponse:
    """Repeat a request until all proxies run what it names, until the others cannot run it, or until the timeout."""
    deadline = time.monotonic() + timeout  # noqa: TID251 - a one-shot command has no event loop here
    remaining = timeout
    while True:
        request = attrs.evolve(request, seconds=min(LONG_POLL_TIMEOUT, math.ceil(remaining)))
        response = send_request(control, WaitResponse, "wait", request)
        has_failed = response.done and any(part.fails_wait for part in response.rejected)
        remaining = deadline - time.monotonic()  # noqa: TID251
        if (response.done and not response.missing) or has_failed or response.is_final or remaining <= 0:
            return response
        time.sleep(min(remaining, WAIT_PAUSE))  # noqa: TID251
        remaining = max(0.0, remaining - WAIT_PAUSE)


EDITORS: Final = ("VISUAL", "EDITOR")
DEFAULT_EDITOR: Final = "vi"


def open_editor(text: str, name: str, environ: Mapping[str, str]) -> tuple[Path, str]:
    """Let the user edit a text in a private file. The caller removes the file.

    Args:
        text: The text to edit.
        name: The beginning of the file name.
        environ: The environment variables that name the editor.

    Returns:
        The file, and its text after the editor has ended.

    Raises:
        StartError: the editor does not exist or has failed, or the file is not text.
    """
    editor = next(filter(None, map(environ.get, EDITORS)), DEFAULT_EDITOR)
    # Only this user can read the file, and each file has its own name.
    with tempfile.NamedTemporaryFile("w", prefix=f"{name}-", suffix=".yaml", delete=False, encoding="utf-8") as file:
        file.write(text)
    path = Path(file.name)
    wait_for_readers()
    try:
        process = subprocess.run([*shlex.split(editor), str(path)], check=False)  # noqa: S603  the user has chosen the editor
        edited = read_text(bounded.read_file(path))
    except (OSError, ValueError, NotText) as error:
        _remove_unchanged(path, text)
        reason = error.strerror if isinstance(error, OSError) else str(error)
        raise StartError(
            f"the text cannot be edited with {editor!r}: {reason}; set EDITOR to another editor"
        ) from error
    if process.returncode:
        _remove_unchanged(path, text)
        raise StartError(
            f"the editor {editor!r} exited with code {process.returncode}: nothing was changed", exit_code=1
        )
    return path, edited


def _remove_unchanged(path: Path, text: str) -> None:
    """An editor may fail after the user has saved some work."""
    with suppress(OSError):
        if bounded.read_file(path) in (b"", text.encode()):
            path.unlink()
        else:
            print_message(f"your text is in {path}")
