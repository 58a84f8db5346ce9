"""The messages between the supervisor and its workers, and how the workers' recorded requests are merged. Pure.

A message is a line of JSON, and for some types additional bytes. It uses a socket that only these two processes have
(``net/handover.py``), so it may contain private keys. The supervisor parses a worker's messages as strictly as
those of an untrusted client, because workers handle the traffic of such clients.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Any, Final

import attrs

from meshd.certs.spiffe.svid import Identity, SecretMaterial
from meshd.errors import ProblemKind
from meshd.net.address import Address
from meshd.net.http.limits import HttpLimits
from meshd.protocol.snapshot.codec import cached_codec
from meshd.protocol.snapshot.limits import Allowance, Lease, LeaseReport
from meshd.proxy.addresses import Bindings
from meshd.proxy.downstream.users import UserSettings
from meshd.proxy.limits import ProxyLimits
from meshd.proxy.upstream.endpoint import ConsecutiveErrors
from meshd.text import parse_json

REQUESTS_PATH: Final = "/requests"
CALLS_PATH: Final = "/calls"
FILES_PATH: Final = "/files"
"""The problems of the certificates in files, which each worker reads itself."""
"""The path for the kinds of calls since the last request."""


@attrs.frozen
class Start:
    """The first message to a worker, with its settings. The ledger's memory comes as a descriptor."""

    index: int
    count: int
    http_limits: HttpLimits
    proxy_limits: ProxyLimits
    """The worker's share of the limits."""
    bindings: Bindings
    log_format: str
    log_level: str
    access_log: bool
    redis_logins: str = ""
    adapters: str = ""
    lists: str = ""
    copies: str = ""
    users: UserSettings | None = None
    """None: the users of outbound ports are not checked."""
    counted: str = ""
    """The names of the last ``CountCalls``."""
    held: bool = False
    """Accept nothing before ``Open``, because another process still serves in this proxy's place."""
    reports_loading: bool = False
    """COMPAT(0.9.0): its supervisor sends this field, and may start a worker of this release. It has no effect."""


@attrs.frozen
class Sockets:
    """To a worker: its own listening sockets, which come as descriptors."""

    addresses: tuple[Address, ...]


@attrs.frozen
class ClosedSockets:
    """To a worker: the supervisor has closed these sockets. A listener that uses one ends with the next configuration."""

    addresses: tuple[Address, ...]


@attrs.frozen
class Credentials:
    """To a worker: its identity from now on, and the new, changed and removed secrets of the configuration."""

    identity: Identity | None
    secrets: tuple[SecretMaterial, ...]
    removed: tuple[str, ...] = ()


@attrs.frozen
class Parts:
    """To a worker: parts of the configuration that it does not have yet, one per line (after the message)."""


@attrs.frozen
class RemovedParts:
    """To a worker: forget these parts. It keeps all others, because the supervisor sends each part only once."""

    digests: tuple[str, ...]


@attrs.frozen
class Pack:
    """To a worker: a compressed pack of services that it does not have yet (after the message)."""

    directory: str = ""
    """Where the worker stores it; "" for its memory."""


@attrs.frozen
class Configuration:
    """To a worker: run this configuration. The manifest follows the message, and its parts were sent before."""

    version: str
    """The version that users see.

    The manifest has another version when the proxy has changed the configuration.
    """
    slots: tuple[tuple[str, int], ...] = ()
    """The slots of the ledger."""


@attrs.frozen
class Confirm:
    """To a worker: report when all earlier messages are processed."""

    serial: int


@attrs.frozen
class AdminRequest:
    """To a worker: return an admin page, or (``/stats``) report the counts and then respond."""

    number: int
    path: str
    json: bool = False


@attrs.frozen
class Eject:
    """To a worker: another worker has ejected an endpoint of a cluster."""

    cluster: str
    host: str
    row: ConsecutiveErrors


@attrs.frozen
class Settings:
    """To a worker: replace these values of ``Start``."""

    http_limits: HttpLimits
    proxy_limits: ProxyLimits
    log_format: str


@attrs.frozen
class Level:
    """To a worker: set the log level."""

    level: str


@attrs.frozen
class CountCalls:
    """To a worker: count the kinds of calls from now on. ``names``: JSON of ``ComparedNames``, "" to end."""

    names: str


@attrs.frozen
class Open:
    """To a worker: accept connections from now on; see ``Start.held``."""


@attrs.frozen
class StopInbound:
    """To a worker: see ``Engine.stop_inbound``."""


@attrs.frozen
class Ending:
    """To a worker: the proxy is about to stop. If the supervisor ends now, end at once."""


@attrs.frozen
class DrainNow:
    """To a worker: accept nothing new, let requests finish, and report the end.

    ``succeeded``: another process accepts in our place, so there is no hurry (``Engine.hand_over``).
    """

    succeeded: bool = False


@attrs.frozen
class LeaseResponse:
    """To a worker: the answer to ``LeaseRequest``. ``problem`` is the reason when there are no leases."""

    number: int
    leases: tuple[Lease, ...] = ()
    problem: str = attrs.field(default="", metadata={"key": "trouble"})


@attrs.frozen
class LeaseRequest:
    """From a worker: a request for its share of limits that all proxies count together."""

    number: int
    allowance: Allowance
    reports: tuple[LeaseReport, ...] = attrs.field(metadata={"key": "asks"})


@attrs.frozen
class Done:
    """From a worker: all messages before ``Confirm`` are processed.

    ``waiting``: why it does not serve yet; ``refused``: why it rejects the configuration.
    """

    serial: int
    waiting: str = ""
    refused: str = ""
    loading: str = ""
    """See ``Engine.loading_filter``. The worker repeats the message when its filters have loaded."""


@attrs.frozen
class MissingPacks:
    """From a worker: its configuration lists these packs, but they have not arrived or have become unreadable."""

    digests: tuple[str, ...]


@attrs.frozen
class Page:
    """From a worker: the response to a request. The content follows the message."""

    number: int


@attrs.frozen
class Counts:
    """From a worker: a report of counts (``telemetry/metrics/merge.py``). It follows the message."""


@attrs.frozen
class Lines:
    """From a worker: complete lines of the access log. They follow the message."""


@attrs.frozen
class Ejected:
    """From a worker: it has ejected an endpoint, and the others should do the same.

    ``length``: the number of consecutive failures; ``seconds``: the duration.
    """

    cluster: str
    host: str
    row: ConsecutiveErrors
    length: int
    seconds: float


@attrs.frozen
class EjectionEnded:
    """From a worker: an ejected endpoint was removed from its cluster."""

    cluster: str
    host: str


@attrs.frozen
class ResourceProblem:
    """From a worker: the fields of a ``RuntimeProblem``."""

    kind: ProblemKind
    resource: str
    text: str
    part: str


@attrs.frozen
class TakeoverFailed:
    """From a worker: this proxy must end, because it cannot do the work of the one that it is to replace."""

    problem: str


@attrs.frozen
class Drained:
    """From a worker: no request is active any more."""


Order = (
    Start | Sockets | Credentials | Parts | Pack | Configuration | Confirm | AdminRequest | Eject | Level | Open | Ending | DrainNow
    | StopInbound | LeaseResponse | CountCalls | ClosedSockets | RemovedParts | Settings
)  # fmt: skip
Report = (
    Done | Page | Counts | Lines | Ejected | EjectionEnded | ResourceProblem | Drained | LeaseRequest | TakeoverFailed
    | MissingPacks
)  # fmt: skip


def encode(message: Order | Report, payload: bytes = b"") -> bytes:
    """The bytes of a message."""
    kind = Report if isinstance(message, Report) else Order
    return json.dumps(cached_codec(kind).write(message), separators=(",", ":")).encode() + b"\n" + payload


def read_order(data: bytes) -> tuple[Order, bytes]:
    """Parse a message to a worker, and its additional bytes.

    Raises:
        ConfigError: it is not valid.
    """
    return _decode(Order, data)


def read_report(data: bytes) -> tuple[Report, bytes]:
    """Parse a message from a worker, as ``read_order``."""
    return _decode(Report, data)


def _decode(kind: Any, data: bytes) -> tuple[Any, bytes]:
    line, _, payload = data.partition(b"\n")
    value = parse_json(line, "not a message between supervisor and worker")
    return cached_codec(kind).read(value, "message"), payload


def merge_recordings(answers: Iterable[bytes], limit: int) -> dict[str, Any]:
    """One page with the records of all workers, newest first.

    The field ``worker`` shows to which worker a ``number`` belongs.

    Raises:
        ValueError: a page is not JSON.
    """
    pages = [json.loads(response) for response in answers]
    records = [{"worker": number, **record} for number, page in enumerate(pages, 1) for record in page["requests"]]
    records.sort(key=lambda record: record["ended"], reverse=True)
    gaps = [page["gap"] for page in pages if page.get("gap")]
    gap = max(gaps, key=lambda gap: (gap["has_dropped"], gap["until"]), default=None)
    return {"recorded": sum(page["recorded"] for page in pages), "gap": gap, "requests": records[:limit]}
