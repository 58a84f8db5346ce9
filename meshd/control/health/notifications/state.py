"""What the receiver has been told, and what it is still to be told. Pure values.

Times are seconds since the epoch, because several control planes read them.
"""

from __future__ import annotations

from typing import Final

import attrs

BEGAN: Final = "began"
WORSENED: Final = "worsened"
ENDED: Final = "ended"
ROLLOUT_FAILED: Final = "rollout_failed"


@attrs.frozen
class Notice:
    """One event for the receiver."""

    kind: str
    """``BEGAN``, ``WORSENED``, ``ENDED`` or ``ROLLOUT_FAILED``."""
    name: str
    """The short name of the service."""
    text: str
    at: float


@attrs.frozen
class AnnouncedIncident:
    """The latest incident of a service whose start has a notice."""

    service: str
    name: str
    announced_at: float
    seen_at: float
    """When a control plane last confirmed that it continues, or when it ended."""
    has_ended: bool = False
    old_until: float = 0.0
    """Bad calls up to this time belong to an incident that has ended."""
    earlier_names: tuple[str, ...] = ()
    """The callers that were announced before this service was found to be the cause."""
    was_withdrawn: bool = False
    """Whether the last incident of the service has become a part of another one."""
    partial_since: float = 0.0
    """Since when it has been no outage; 0 while it is one."""
    has_worsened: bool = False
    """Whether a notice says that it has become an outage."""


@attrs.frozen
class Outbox:
    """The notices that the receiver has not accepted yet."""

    notices: tuple[Notice, ...] = ()
    first_number: int = 0
    """The number of the first notice, among all that were ever added."""
    dropped: int = 0
    """The notices before it that were removed for lack of room, and that no message has counted."""
    sender: str = ""
    """The control plane process that is posting them."""
    next_post_at: float = 0.0
    failures: int = 0
    problem: str = ""
    """Why the last post has failed."""


@attrs.frozen
class NotificationState:
    """The content of the shared file."""

    revision: int = 0
    """Counts the changes."""
    incidents: tuple[AnnouncedIncident, ...] = ()
    rollout_failures: tuple[str, ...] = ()
    """The IDs of those that have a notice, the latest last."""
    outbox: Outbox = Outbox()

    @property
    def continuing(self) -> list[str]:
        """The names of the services whose incidents have not ended."""
        return [incident.name for incident in self.incidents if not incident.has_ended]
