"""What ``meshd up`` reports about its processes to ``meshd status`` and ``check``. Pure."""

from __future__ import annotations

from typing import Literal, NamedTuple


class ProcessState(NamedTuple):
    """What a line of the Procfile does now."""

    name: str
    service: str
    state: Literal["starting", "serving", "running", "done", "failed", "excluded"]
    """The manual has their meanings."""
    reason: str
    """A sentence without its subject, such as ``has exited (exit code 3)``."""
    url: str = ""
    exit_code: int | None = None
    is_new: bool = False
    """For a line that runs without a port: whether it may still turn out to be a server."""

    @property
    def is_started(self) -> bool:
        """Whether ``--detach`` need not wait for it."""
        return self.state not in {"starting", "failed"} and not self.is_new
