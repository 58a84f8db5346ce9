"""The messages about Rollouts between a control plane and its operators. Pure values."""

from __future__ import annotations

from typing import Final

import attrs

from meshd.protocol.messages.graph import MAX_NAME_LENGTH, printable
from meshd.protocol.messages.validators import one_of

ROLLOUT_LABEL: Final = "meshd.dev/rollout"
"""The label with which a container or a sidecar asks for a Rollout of its service."""

UNDECIDED: Final = "undecided"
"""The stable version is unknown, so all versions get requests."""
STABLE: Final = "stable"
HELD: Final = "held"
"""A new version waits for an operator to start its release, or for the update of a service that it calls."""
PROGRESSING: Final = "progressing"
PROMOTED: Final = "promoted"
FAILED: Final = "failed"
UNJUDGED: Final = "unjudged"
"""A version has replaced the stable one without a comparison."""

ERRORS: Final = "errors"
SERVING: Final = "serving"
"""The causes in the phase ``UNJUDGED``: its calls fail, or succeed. Until that is known, it has none."""
NO_REQUESTS: Final = "no_requests"
"""A third one: it has had its release, and too few requests."""

BY_OPERATOR: Final = "operator"
"""The cause after ``PROMOTE`` or ``ABORT``."""
RETURNED: Final = "returned"
"""The cause in the phase ``STABLE`` after a return to an earlier version."""

DEPLOY: Final = "deploy"
"""The team wants this version. A new one gets a release, and a formerly stable one returns without any."""
START: Final = "start"
PROMOTE: Final = "promote"
ABORT: Final = "abort"
RETRY: Final = "retry"
ACCEPT: Final = "accept"
"""End a release without a verdict. It is refused unless the row is ``unjudgeable``."""
REPORT_FAILURE: Final = "report_failure"
"""A deployment has failed without a verdict, as with a container that exits at its start. It shifts no traffic."""
BY_DEPLOY: Final = "in `meshd rollout deploy`"
"""Begins the reason of each request that this command sends by itself."""


def version_name(version: str | None) -> str:
    """A version in a message."""
    return version or "the version without a label"


@attrs.frozen
class InactiveVersion:
    """A version that gets no requests although it may run."""

    version: str
    reason: str
    failed: bool = False
    standby: bool = False
    """Whether it gets requests again if the stable version fails. Neither its calls nor an operator speak against it."""
    aborted: bool = False
    """Whether an operator has aborted it."""
    held: bool = False
    """Whether ``manualStart`` has held it, and no operator has started it."""

    @property
    def is_blocked(self) -> bool:
        """Whether it gets no requests even if no other version is ready."""
        return self.aborted or self.held


@attrs.frozen
class RunningBuild:
    """One image with one configuration (``builds.py``), of which an instance exists."""

    id: str
    """"" for a container whose registration has no room for the labels of its build."""
    version: str
    label: str = ""
    """The value of its label ``version``."""
    tag: str = ""


@attrs.frozen
class RolloutRow:
    """The state of one Rollout. The version "" stands for instances without the label."""

    name: str
    namespace: str
    service: str
    """The host."""
    phase: str
    message: str
    stable: str | None = None
    canary: str | None = None
    """The version that is being released, or that has failed last."""
    percent: int = 0
    """The share that ``canary`` really gets."""
    cause: str = ""
    """The reason for the last verdict, as one word."""
    since: float = 0.0
    """The start of the phase or step, in seconds since the epoch."""
    warning: str = ""
    hint: str = ""
    """What to do about the warning."""
    inactive: tuple[InactiveVersion, ...] = ()
    unready: tuple[str, ...] = ()
    """The new versions that have registered, but have no ready instance. The latest is the last."""
    builds: tuple[RunningBuild, ...] = ()
    """The latest is the last."""
    deploy_failed_at: float = 0.0
    """The time of the last ``REPORT_FAILURE``; 0 if the phase or step has changed since."""
    failing: str = ""
    """The figures, if most of the last calls of the stable version have failed, or why none of its pods runs."""
    blind: str = ""
    """Why the Rollout cannot judge a new version."""
    wanted: str | None = None
    wanted_instances: int = 0
    """From the last ``DEPLOY``."""
    pending: tuple[str, ...] = ()
    """The Deployments with an update that the other fields do not show yet, as with a full quota."""
    needs_probes: bool = False
    """Whether the callers alone will not bring the release to a verdict."""
    unjudgeable: str = ""
    """Why it is of no use to wait for a verdict."""
    errors: tuple[str, ...] = ()
    """Why the Rollout cannot stop the update to a bad version."""

    def version_of_build(self, build_id: str, label: str) -> str | None:
        """Return the version of a build; None if it does not run, or has no name yet."""
        return next((each.version for each in self.builds if (each.id, each.label) == (build_id, label)), None)

    def newest_version(self, name: str) -> str:
        """Return the version of the latest running build with this label or tag, or else the name itself."""
        for build in reversed(self.builds):
            if name and name in (build.label, build.tag):
                return build.version
        return name


@attrs.frozen
class RolloutsResponse:
    """``GET /v1/rollouts``, and the response to a ``RolloutRequest``."""

    rollouts: tuple[RolloutRow, ...] = ()


@attrs.frozen
class RolloutRequest:
    """``POST /v1/rollouts``. ``name``: the Rollout or its service."""

    action: str = attrs.field(validator=one_of(DEPLOY, START, PROMOTE, ABORT, RETRY, ACCEPT, REPORT_FAILURE))
    name: str = attrs.field(validator=printable(MAX_NAME_LENGTH))
    namespace: str = attrs.field(default="default", validator=printable(MAX_NAME_LENGTH))
    version: str | None = None
    reason: str = attrs.field(default="", validator=printable(MAX_NAME_LENGTH))
    """Why a release is aborted, or why a deployment has failed."""
    replicas: int = 0
    """With ``DEPLOY``, the wanted number of instances; 0 if it is unknown."""

    @property
    def is_automatic(self) -> bool:
        """Whether ``meshd rollout deploy`` has decided on this ``ABORT`` or ``RETRY``, and not an operator."""
        return self.reason.startswith(BY_DEPLOY)
