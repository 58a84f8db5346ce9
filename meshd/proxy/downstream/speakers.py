"""Remembers who spoke first on earlier connections, and decides how long a proxy waits for a silent client. Pure.

After this time, the proxy connects to the server, and looks for a greeting (``greetings.py``). A caller in the mesh
begins with a TLS handshake, even if the server speaks first. So the inbound side remembers each caller separately.
"""

from __future__ import annotations

from collections.abc import Container
from enum import Enum, auto
from typing import Final, NamedTuple

from meshd.caches import put_or_reset
from meshd.proxy.limits import ProxyLimits
from meshd.units import MINUTES, SECONDS

OUTBOUND_WAIT: Final = 0.2 * SECONDS
"""For the application of this proxy. If it is slower, the proxy only opens a needless connection."""
KNOWN_CALLER_WAIT: Final = 0.05 * SECONDS
"""For a caller that has waited for the server before. A workload of the mesh may have got its address since then."""
CLIENT_TTL: Final = 10 * MINUTES
MAX_REMEMBERED_PATHS: Final = 1024


class CallPath(NamedTuple):
    """The ends of a connection. ``caller`` is "" for the application of this proxy."""

    caller: str
    host: str
    port: int


class Speaker(Enum):
    """Who has sent first."""

    SERVER = auto()
    HTTP_CLIENT = auto()
    TLS_CLIENT = auto()


class _Observation(NamedTuple):
    speaker: Speaker
    time: float


class FirstSpeakers:
    """Who has sent first, for the paths on which a client was silent once."""

    def __init__(self) -> None:
        self.paths: dict[CallPath, _Observation] = {}

    def find(self, path: CallPath, now: float) -> Speaker | None:
        """Who will probably send first."""
        speaker = self.paths.get(path)
        if speaker is None or (speaker.speaker is not Speaker.SERVER and now > speaker.time + CLIENT_TTL):
            return None
        return speaker.speaker

    def note(self, path: CallPath, speaker: Speaker, now: float) -> None:
        """Remember one connection."""
        before = self.find(path, now)
        if speaker is Speaker.HTTP_CLIENT and before is Speaker.SERVER:
            # The client may only have been faster than the greeting.
            del self.paths[path]
        # Behind NAT, callers with and without a sidecar have the same address.
        elif speaker is not Speaker.SERVER or before is not Speaker.TLS_CLIENT:
            put_or_reset(self.paths, path, _Observation(speaker, now), MAX_REMEMBERED_PATHS)

    def forget(self, callers: Container[str]) -> None:
        """Other workloads have these addresses now."""
        self.paths = {path: each for path, each in self.paths.items() if path.caller not in callers}


def silence_limit(speaker: Speaker | None, limits: ProxyLimits, *, inbound: bool) -> float:
    """Seconds to wait for the first byte of a client."""
    if speaker is Speaker.HTTP_CLIENT:
        return limits.sniff_timeout
    if speaker is Speaker.SERVER:
        return KNOWN_CALLER_WAIT if inbound else 0.0
    return limits.server_first_timeout if inbound else OUTBOUND_WAIT
