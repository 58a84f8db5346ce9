"""The values that describe one run of the simulation."""

from __future__ import annotations

from enum import StrEnum, auto

import attrs

from meshd.net.http.limits import HttpLimits
from meshd.proxy.limits import ProxyLimits
from meshd.units import MIB

IDLE_MEMORY = 1 * MIB
"""The resident memory that each proxy sees."""
TICK = 1 / 64
"""Seconds. Peers and faults act only at multiples of this time, so that events often coincide."""


@attrs.frozen
class Pause:
    ticks: int = 0
    rounds: int = 0
    """Rounds of Trio's scheduler after the ticks. They move an event between the steps with which a proxy handles another."""


class Action(StrEnum):
    """What a sender does. A protocol that lacks one of the faults uses a similar one."""

    HEAD = auto()
    DATA = auto()
    END = auto()
    WAIT = auto()
    """Wait for the end of the other side's message."""
    GOAWAY = auto()
    URGENT = auto()
    """Send a byte with MSG_OOB."""

    RESET = auto()
    CLOSE = auto()
    HALF_CLOSE = auto()
    TLS_ALERT = auto()
    GARBAGE = auto()
    WRONG_LENGTH = auto()
    CANCEL = auto()
    CANCEL_NO_ERROR = auto()

    __repr__ = str.__str__


PEER_FAULTS = tuple(Action)[tuple(Action).index(Action.RESET) :]
"""The actions after which a sender stops."""


@attrs.frozen
class Step:
    action: Action
    pause: Pause = Pause()
    size: int = 0


@attrs.frozen
class Script:
    """How one side sends its message, and reads that of the other side."""

    steps: tuple[Step, ...]
    framing: str
    """``none`` (no body), ``length``, ``chunks``, ``trailers`` (after chunks), or ``close``."""
    read_pauses: tuple[Pause, ...] = ()
    """The pauses before the first reads."""
    reads_late: bool = False
    """Whether it reads nothing before ``WAIT`` or its last step, as a server with one thread."""

    @property
    def size(self) -> int:
        return sum(step.size for step in self.steps)

    @property
    def has_fault(self) -> bool:
        return any(step.action in {*PEER_FAULTS, Action.GOAWAY} for step in self.steps)


@attrs.frozen
class Reaction:
    """What a server does with a request."""

    script: Script
    kind: str = "ok"
    """``ok``, ``error`` (503), ``refuse`` (REFUSED_STREAM), or ``relay`` (the head of a call to a service that is down)."""


@attrs.frozen
class Call:
    number: int
    kind: str
    """``GET``, ``PUT``, ``POST``, ``grpc``, ``websocket`` or ``tcp``."""
    start: Pause
    script: Script
    reactions: dict[str, tuple[Reaction, ...]]
    """By service, for each arrival. The last one repeats."""
    expects_continue: bool = False

    @property
    def has_server_fault(self) -> bool:
        return any(first.kind != "ok" or first.script.has_fault for first, *_ in self.reactions.values())

    @property
    def has_fault(self) -> bool:
        return self.script.has_fault or self.has_server_fault


@attrs.frozen
class Client:
    """The calls share a connection while it lasts: at the same time with HTTP/2, otherwise one after the other."""

    protocol: str
    """``HTTP/1.0``, ``HTTP/1.1``, ``HTTP/2`` or ``TCP``."""
    calls: tuple[Call, ...]
    ignores_goaway: bool = False
    """It also ignores PING."""
    phase: int = 0
    """The clients of phase 1 begin when those of phase 0 and all faults have ended."""


@attrs.frozen
class Setup:
    """The proxies and their configuration."""

    chain: tuple[str, ...]
    """A part of ``caller`` (the client's sidecar), ``gateway``, ``sidecar`` (the server's)."""
    protocol: str
    """That of the service's port: ``HTTP``, ``HTTP2``, ``GRPC`` or ``TCP``."""
    replicas: int
    features: tuple[str, ...]
    filters_at: str
    retry_on: str
    """``default``, ``off``, or the conditions."""
    denial: str
    """The policy that the fault ``deny`` applies: ``authorization``, ``strict``, ``labels`` or ``listener``."""


@attrs.frozen
class Fault:
    """An event in the network or in a proxy."""

    kind: str
    """``cut`` or ``stall`` a connection; ``kill`` or ``stop`` a proxy; ``reconfigure``; ``deny`` all calls; an ``outage``
    in which an application refuses connections."""
    start: Pause
    duration: Pause
    target: int


@attrs.frozen
class Buffers:
    """Sizes in bytes. Each connection takes one value of each tuple."""

    windows: tuple[int, ...]
    read_sizes: tuple[int, ...]
    latencies: tuple[float, ...]
    h2_window: int
    """The stream window of the peers."""
    spool_piece_size: int
    spool_size: int
    mirror_size: int


@attrs.frozen
class Scenario:
    seed: int
    setup: Setup
    limits: ProxyLimits
    http_limits: HttpLimits
    buffers: Buffers
    clients: tuple[Client, ...]
    faults: tuple[Fault, ...]
    has_wide_limits: bool
    """Whether no call can reach a limit, and servers read each request to its end."""
    downtimes: tuple[Pause, ...]
    """For each phase, how long all applications are away at its start. This is less than ``endpoint_wait``."""

    @property
    def calls(self) -> dict[int, Call]:
        return {call.number: call for client in self.clients for call in client.calls}
