"""The kinds and fixed texts in the reports of proxies. A sidecar needs them before it has a control plane. Pure.

Code decides by kinds. The texts are for people.
"""

from enum import StrEnum
from typing import Final, TypeVar

from meshd.errors import ProblemKind, RuntimeProblem

Kind = TypeVar("Kind", bound=StrEnum)

SUBJECTS: Final = {
    ProblemKind.OWN_CERTIFICATE: "the mesh certificate",
    ProblemKind.OWN_STATE: "the state directory",
    ProblemKind.OWN_PROCESS: "a process of the proxy",
    ProblemKind.OWN_LISTENER: "a listener of the proxy",
    ProblemKind.TUNNEL: "a tunnel",
    ProblemKind.BUG: "a bug in meshd",
    ProblemKind.FAILING_JOB: "a background job that keeps failing",
    ProblemKind.LOST_OUTPUT: "the output of the process",
    ProblemKind.OVERLOAD: "an overload of the process",
    ProblemKind.NEEDED_SERVICE: "a service that requests need",
    ProblemKind.MISSING_KEYS: "a service that requests need",
    ProblemKind.SKIPPED_ENTRIES: "a key set or a password file",
    ProblemKind.OPTIONAL_SERVICE: "a service that the proxy uses",
    ProblemKind.REFUSED_CALLER: "a caller that STRICT refuses",
    ProblemKind.DENIED_CALLER: "a caller that a policy denies",
    ProblemKind.REFUSED_CLIENT: "a local client that the sidecar refuses",
    ProblemKind.UNCHECKED_USERS: "the users of the sidecar's machine",
    ProblemKind.STALLING_ADAPTER: "a Python filter that stalls the proxy",
    ProblemKind.REPLACED_ADAPTER: "a Python filter whose process keeps failing",
    ProblemKind.UNUSED_SETTING: "a setting of the proxy",
    ProblemKind.EXPIRING_LIST: "a revocation list that needs renewal",
    ProblemKind.EXPIRED_LIST: "an expired revocation list",
}
"""What a report shows in the place of a resource, for the kinds that are not about the configuration."""

CALLER_KINDS: Final = (ProblemKind.REFUSED_CALLER, ProblemKind.DENIED_CALLER)
"""These have their own report, whose resources are the addresses or identities of callers."""


def known_kind(kinds: type[Kind], value: str) -> Kind | None:
    """Return the member with this value. None: there is no value, or it is a kind of a later release."""
    return next((kind for kind in kinds if kind == value), None)


def subject_of(problem: RuntimeProblem) -> str:
    """Return the name under which a report shows a problem."""
    return SUBJECTS.get(problem.kind, problem.resource)


class ApplicationFault(StrEnum):
    """The kind of an application's problem. The values are part of the API."""

    UNHEALTHY = "unhealthy"
    NOT_PROBED = "not_probed"
    """Its first probe has no result yet."""
    NEVER_LISTENED = "never_listened"
    """A container is still starting, or is a worker with the image of a server."""
    HEALTH_PENDING = "health_pending"
    """Docker has no result yet, which can take a whole interval of the check, or the sidecar is loading its filters."""
    STOPPED = "stopped"
    """A user has stopped or paused the container."""
    NO_TUNNEL = "no_tunnel"
    """No gateway has its tunnel. Only the control plane sets this."""


HARMLESS_FAULTS: Final = frozenset({ApplicationFault.NEVER_LISTENED, ApplicationFault.HEALTH_PENDING})
"""With these, callers only prefer other instances."""
NOT_PROBED = "it has not been probed yet"
NEVER_LISTENED = "no program has listened at its exposed ports"
HEALTH_PENDING = "its health check has not succeeded yet"
STOPPING = "it is stopping"
PAUSED = "it is paused"
PREVIOUS_CODE_ACTIVE = "; the previous code remains active"

OPEN_APPLICATION_HEADER = b"meshd-open-application"
"""On polls and registrations: 1 if other machines can connect to the application without its sidecar."""
LINK_PROBLEM_HEADER = b"meshd-link-problem"
"""On polls and registrations: the proxy's last error with a control plane. It explains why a proxy stays behind."""
RECORDING_PROBLEM_HEADER = b"meshd-recording-problem"
"""On polls and registrations: why the proxy records no requests for `meshd tap` and `meshd why`."""


def application_fault(kind: str, problem: str) -> ApplicationFault | None:
    """Return the kind of an application's problem; None if it has no problem."""
    if not problem:
        return None
    return known_kind(ApplicationFault, kind) or ApplicationFault.UNHEALTHY
