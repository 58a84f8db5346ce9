"""Interprets the errors of a Kubernetes API server: field conflicts, missing rights, invalid objects. Pure.

Source: ``metav1.Status`` in Kubernetes' API conventions, and the messages of its servers.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Any, Final

import attrs

from meshd.config.documents.text import WrittenResource
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Path, parse_path
from meshd.control.sources.kubernetes.client import FORBIDDEN, MISSING
from meshd.control.store.kubernetes.owners import OwnedField
from meshd.net.clients.service import ServiceError
from meshd.text import json_object

REFUSED: Final = "MD0130"
OWNED_BY_OTHER: Final = "MD0131"
NOT_TRIED: Final = "MD0132"
WARNED: Final = "MD0133"
OBJECT_ERROR_STATUSES: Final = frozenset({400, FORBIDDEN, MISSING, 413, 422})
"""HTTP statuses that are caused by the object."""
_OWNER: Final = re.compile(r'conflict with "([^"]*)"')
_RIGHT: Final = re.compile(r'cannot (\w+) resource "([^"]*)" in API group "([^"]*)"(?: in the namespace "([^"]*)")?')
_FINDING_CODE: Final = re.compile(r"\((?:IST|MD)\d{4}\)$")
_TYPE_ERROR: Final = re.compile(r"\): (\.\S+): (.+)", re.DOTALL)
"""The message about a field that has the wrong type. It comes with the status 500."""


@attrs.frozen
class Right:
    """A right that the control plane's service account does not have."""

    verb: str
    resource: str
    group: str
    namespace: str | None = None

    def __str__(self) -> str:
        within = f" in the namespace {self.namespace}" if self.namespace else ""
        return f"{self.verb} {self.resource} of {self.group or 'the core group'}{within}"


def conflicting_fields(error: ServiceError) -> tuple[OwnedField, ...]:
    """Return the conflicting fields of other owners, if they are the reason for the error."""
    return tuple(
        OwnedField(parse_path(str(cause.get("field")).lstrip(".")), owner[1])
        for cause in _causes(error)
        if cause.get("reason") == "FieldManagerConflict" and (owner := _OWNER.search(str(cause.get("message"))))
    )


def missing_right(error: ServiceError) -> Right | None:
    """Return the missing right, if it is the reason for the error."""
    match = _RIGHT.search(str(_parse_status(error).get("message"))) if error.status == FORBIDDEN else None
    return Right(*match.groups()) if match else None


def is_object_error(error: ServiceError) -> bool:
    """Whether the object caused the error, and not the server."""
    return (
        error.status in OBJECT_ERROR_STATUSES
        or _TYPE_ERROR.search(str(_parse_status(error).get("message"))) is not None
    )


def is_namespace_terminating(error: ServiceError) -> bool:
    """Whether an object cannot be created because its namespace is being deleted."""
    return any(cause.get("reason") == "NamespaceTerminating" for cause in _causes(error))


def status_message(error: ServiceError) -> str:
    """Return the message of the API server."""
    return str(_parse_status(error).get("message") or error)


def error_findings(error: ServiceError, written: WrittenResource) -> tuple[Finding, ...]:
    """Return findings for the errors in an object, with their lines."""
    message = status_message(error)
    causes = [
        (str(cause.get("field") or ""), str(cause.get("message")))
        for cause in _causes(error)
        # Kubernetes reports this for fields that it could not check because of the other errors.
        if cause.get("field") != "<nil>"
    ]
    if typed := _TYPE_ERROR.search(message):
        causes = [(typed[1], typed[2])]
    return tuple(
        finding_at_field(written, REFUSED, parse_path(field.lstrip(".")), f"the cluster rejects the resource: {text}")
        for field, text in causes or [("", message)]
    )


def warning_findings(written: WrittenResource, warnings: Iterable[str]) -> Iterator[Finding]:
    """Return findings for the warnings of the server and its webhooks."""
    for message in dict.fromkeys(warnings):
        # The warnings of our own webhook are already known here, with their lines.
        if not _FINDING_CODE.search(message):
            yield finding_at_field(written, WARNED, (), f"the cluster warns: {message}", Level.WARNING)


def finding_at_field(
    written: WrittenResource, code: str, path: Path, message: str, level: Level = Level.ERROR
) -> Finding:
    """Return a finding at the line of a field, even if the field does not exist."""
    document = written.entry.document
    origin = document.origin_of(path) if document is not None and path else written.origin
    return Finding(code, level, message, str(written.key), origin, _format_path(path))


def _format_path(path: Path) -> str:
    """Return the path in the notation of Kubernetes."""
    return "".join(f"[{step}]" if isinstance(step, int) or "=" in step else f".{step}" for step in path).lstrip(".")


def _parse_status(error: ServiceError) -> dict[str, Any]:
    return json_object(error.body) or {}


def _causes(error: ServiceError) -> Iterator[dict[str, Any]]:
    details = _parse_status(error).get("details")
    causes = details.get("causes") if isinstance(details, dict) else None
    yield from (each for each in causes or () if isinstance(each, dict))
