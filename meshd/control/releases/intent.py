"""What the team has asked its platform to run. Pure."""

from __future__ import annotations

from typing import Final

import attrs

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
    since: float = 0.0
    """When the control plane first saw that this build is wanted, in seconds since the epoch."""
