"""What the team has asked its platform to run. Pure."""

from __future__ import annotations

from typing import Final

import attrs

from meshd.control.instances.builds import Build
from meshd.protocol.messages.builds import BuildKey

DEFAULT_DEADLINE: Final = 600.0
"""Source: ``progressDeadlineSeconds`` of Kubernetes."""


@attrs.frozen
class Intent:
    """The build that one Deployment should run."""

    owner: str
    build: BuildKey
    replicas: int
    place: str = ""
    """With ``owner``, as in ``Build``."""
    can_hold: bool = True
    """Whether its new pods stay unready until their promotion. Otherwise only those of a failed version do."""
    deadline: float = DEFAULT_DEADLINE
    """The seconds after which the platform gives up an update that makes no progress."""
    restart_of: tuple[str, ...] = ()
    """The IDs of the builds whose pod template differs only in the annotation of ``kubectl rollout restart``."""
    since: float = 0.0
    """When the control plane first saw that this build is wanted, in seconds since the epoch."""
    version: str | None = None
    """The name of the build, once it has one. The control plane sets this and ``since``."""

    def owns(self, build: Build) -> bool:
        return (self.owner, self.place) == (build.owner, build.place)


@attrs.frozen
class Deployed:
    """What the last ``meshd rollout deploy`` has asked for."""

    version: str
    replicas: int
