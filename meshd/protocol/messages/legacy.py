"""Finds the kind of a problem in the texts of releases up to 0.6.0, which sent no kinds. Pure.

No other module may decide by the wording of a problem. Each function here takes the kind from the message if it has a
known one, and reads the text only otherwise. These texts are copies of what was released, so they never change.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from enum import StrEnum
from typing import Final, TypeVar

from meshd.errors import LinkFault, ProblemKind
from meshd.protocol.messages.problems import SUBJECTS, ApplicationFault

Kind = TypeVar("Kind", bound=StrEnum)

_KINDS_BY_SUBJECT: Final = {subject: kind for kind, subject in SUBJECTS.items()}
_PREVIOUS_CODE: Final = "; the previous code remains active"
_NOT_APPLIED: Final = "not applied, so its traffic is refused"
_APPLICATION_FAULTS: Final[Mapping[str, ApplicationFault]] = {
    "it has not been probed yet": ApplicationFault.NOT_PROBED,
    "no program has listened at its exposed ports": ApplicationFault.NEVER_LISTENED,
    "its health check has not succeeded yet": ApplicationFault.HEALTH_PENDING,
}
_STOPPED: Final = ("it is stopping", "it is paused")
_LINK_FAULTS: Final = (
    (LinkFault.BANNED, ("is banned",)),
    (LinkFault.NOT_YET_VALID, ("not yet valid", "not valid at this time", "is not valid before")),
    (LinkFault.NO_CREDENTIAL, ("this proxy's certificate expired", "nor a join token")),
    (LinkFault.EXPIRED, ("has expired",)),
    (LinkFault.CERTIFICATE_REFUSED, ("does not accept the certificate", "refused the TLS handshake", "another mesh")),
    (LinkFault.TRUST_DOMAIN, ("the control plane has the trust domain",)),
    (LinkFault.WRONG_SERVER, ("did not prove its identity", "is not the control plane of this mesh")),
    (LinkFault.CONTROL_STATE, ("cannot be written", "shared state")),
    (LinkFault.NODE_AGENT, ("the node agent",)),
    (LinkFault.HANDSHAKE_CLOSED, ("during the TLS handshake",)),
)
"""The first match counts."""


def _known(kinds: type[Kind], value: str) -> Kind | None:
    """A later release may send a kind that this one does not know."""
    return next((kind for kind in kinds if kind == value), None) if value else None


def problem_kind(kind: str, subject: str, text: str) -> ProblemKind:
    """Return the kind of a problem in a report. ``subject``: its resource, or a value of ``SUBJECTS``."""
    if known := _known(ProblemKind, kind) or _KINDS_BY_SUBJECT.get(subject):
        return known
    if _PREVIOUS_CODE in text:
        return ProblemKind.PREVIOUS_CODE
    if text.startswith(_NOT_APPLIED):
        return ProblemKind.NOT_APPLIED
    return ProblemKind.RESOURCE


def application_fault(kind: str, text: str) -> ApplicationFault | None:
    """Return the kind of an application's problem; None if it has no problem."""
    if not text:
        return None
    return _known(ApplicationFault, kind) or _APPLICATION_FAULTS.get(text, ApplicationFault.UNHEALTHY)


def is_stopped(text: str) -> bool:
    """Return whether an application's problem is that its container was stopped or paused. This has no kind."""
    return text in _STOPPED


def link_fault(kind: str, text: str) -> LinkFault | None:
    """Return why a request to a control plane has failed; None for a cause without a kind, such as a timeout."""
    if known := _known(LinkFault, kind):
        return known
    return next((fault for fault, phrases in _LINK_FAULTS if any(phrase in text for phrase in phrases)), None)


def outdated_resources(outdated: Iterable[str] | None, errors: Iterable[str]) -> frozenset[str]:
    """Return the Adapters whose previous code still runs, from these two fields of a ``WaitResponse``."""
    if outdated is not None:
        return frozenset(outdated)
    return frozenset(error.partition(" at ")[0] for error in errors if _PREVIOUS_CODE in error)


def is_automatic_certificate(automatic: bool | None, name: str) -> bool:  # noqa: FBT001 - a field of the message
    """Return whether the control plane orders a certificate, from these two fields of a ``CertificateStatus``."""
    if automatic is not None:
        return automatic
    return not name.startswith(("Secret ", "file "))
