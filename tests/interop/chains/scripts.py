"""Generates what a client and a server do in one exchange, and judges what they and the access logs have seen."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from random import Random

import attrs

CLIENT, SERVER = "client", "server"
PLOTS = (
    ("plain", "", ""),
    ("plain", "", ""),
    ("early", "", ""),
    ("accepted", "", ""),
    ("duplex", "", ""),
    ("websocket", "", ""),
    *(("plain", side, phase) for side in (CLIENT, SERVER) for phase in ("upload", "wait", "response")),
    *((kind, side, "response") for side in (CLIENT, SERVER) for kind in ("duplex", "websocket")),
)
"""The values of ``kind``, ``quitter`` and ``phase``. Scripts with consecutive numbers go through all of them."""
DELAYS = (0, 0, 0, 0.001, 0.004, 0.02, 0.06)
SIZES = (1, 5, 700, 700, 16_384, 70_000, 70_000, 400_000)
PATTERN = bytes(range(251)) * 8000
"""Each body is a beginning of these bytes."""
UNSENT_SIZE = 1000
"""The bytes by which an aborted response is shorter than it declares."""
BAD_GATEWAY = (502, 503)
CLIENT_FLAGS, SERVER_FLAGS = {"DC", "DR"}, {"UC", "UR", "UPE"}

Piece = tuple[float, int]
"""The seconds before a piece of a body, and its size."""


@attrs.frozen
class Script:
    number: int
    kind: str
    """``plain``: the response follows the request. ``early``: the server needs no more than the beginning of the
    request. ``accepted``: it responds first, and reads the rest afterwards. ``duplex`` and ``websocket``: both sides send at the same time."""
    quitter: str
    """The side that gives up, or ""."""
    phase: str
    """When it gives up: during the ``upload``, in the ``wait`` for the response, or during the ``response``."""
    resets: bool
    """Whether it resets its connection. Otherwise it closes it, or resets only the stream of HTTP/2."""
    upload: tuple[Piece, ...]
    download: tuple[Piece, ...]
    has_request_length: bool
    has_response_length: bool
    expects: bool
    is_patient: bool
    """Whether a client that expects 100 Continue waits for it."""
    interim: tuple[int, ...]
    """The interim responses of the server. It sends 100 only if the request expects it."""
    reads_first: bool
    """Whether an early response follows the first piece of the upload, and not the head."""
    rest: str
    """What the server does with the upload after an early response: ``read``, ``ignore`` or ``close``."""
    sees_all: bool
    """Whether a client gives up only after all pieces of the response, which no proxy may hold back."""
    passes_close: bool = True
    """Whether the proxies forward the close of a tunnel as a close. Other proxies may take it for a failure."""
    client_begins: bool = False
    """Whether the server of a WebSocket waits for the first piece of the upload before it sends."""
    reuses_connection: bool = True
    """Whether the client may send its next request on the same HTTP/1.1 connection."""

    def delay(self, step: str) -> float:
        """The seconds before a step."""
        return Random(f"{self.number} {step}").choice(DELAYS)

    @property
    def path(self) -> str:
        return f"/{self.number}"

    @property
    def method(self) -> str:
        """A proxy may repeat a GET that fails, so these requests are POSTs."""
        return "POST" if self.kind != "websocket" and (self.upload or self.quitter == SERVER) else "GET"

    @property
    def status(self) -> int:
        return {"early": 413, "accepted": 202, "websocket": 101}.get(self.kind, 200)

    @property
    def is_two_way(self) -> bool:
        return self.kind in ("duplex", "websocket")

    @property
    def is_refused(self) -> bool:
        return self.kind == "early" and not self.reads_first

    @property
    def ends_upload(self) -> bool:
        return not (self.quitter and self.is_two_way) and (self.quitter, self.phase) != (CLIENT, "upload")

    @property
    def request_length(self) -> int | None:
        return size_of(self.upload) + (not self.ends_upload) if self.has_request_length else None

    @property
    def response_length(self) -> int | None:
        return size_of(self.download) + UNSENT_SIZE * bool(self.quitter) if self.has_response_length else None

    @property
    def quits_after(self) -> int:
        """The bytes of the response after which a client gives up."""
        return size_of(self.download) if self.sees_all else 1


def size_of(pieces: Sequence[Piece]) -> int:
    return sum(size for _, size in pieces)


def generate(number: int) -> Script:
    """The script with this number, which is also its seed."""
    rng = Random(number)
    kind, quitter, phase = PLOTS[number % len(PLOTS)]

    def pieces(*, needed: bool) -> tuple[Piece, ...]:
        return tuple((rng.choice(DELAYS), rng.choice(SIZES)) for _ in range(rng.randint(needed, 4)))

    def chance(share: float = 0.5) -> bool:
        return rng.random() < share

    is_two_way = kind in ("duplex", "websocket")
    upload = pieces(needed=kind != "plain" or phase == "upload")
    return Script(
        number,
        kind,
        quitter,
        phase,
        resets=chance(),
        upload=upload,
        download=pieces(needed=is_two_way or phase == "response"),
        has_request_length=kind != "websocket" and (not upload or chance()),
        has_response_length=not is_two_way and chance(),
        expects=bool(upload) and kind != "websocket" and chance(),
        is_patient=chance(0.7),
        interim=() if kind == "websocket" else rng.choice(((100,), (100,), (100,), (100, 100), (103, 100), (100, 103))),
        reads_first=chance(),
        rest=rng.choice(("read", "ignore", "close")),
        sees_all=chance(),
    )


@attrs.define
class Seen:
    """What one side has received."""

    interim: list[int] | None = attrs.Factory(list)
    """None for a client that does not report interim responses."""
    status: int = 0
    body: bytes = attrs.field(default=b"", repr=lambda body: f"{len(body)} bytes")
    is_complete: bool = False
    error: str = ""
    requests: int = 0
    is_over: bool = False


def problems(script: Script, client: Seen, server: Seen, logs: Sequence[Sequence[Mapping]]) -> list[str]:
    """How an exchange differs from one without proxies. ``logs`` has its entries at each proxy, the client's first."""
    rules = {
        "the bodies are unchanged": PATTERN.startswith(server.body)
        and (PATTERN.startswith(client.body) or client.status in BAD_GATEWAY),
        "the client does not hang": client.is_over,
        "the server notices the end": server.is_over or not server.requests,
        "the server gets the request once": server.requests == 1 or (_may_not_arrive(script) and not server.requests),
        "a complete upload has all bytes": not server.is_complete
        or (script.ends_upload and len(server.body) == size_of(script.upload)),
        **_interim_rules(script, client, has_proxies=bool(logs)),
        **_response_rules(script, client, server),
        **{
            f"proxy {at} {rule}": holds
            for at in range(len(logs))
            for rule, holds in _log_rules(script, logs, at, server)
        },
    }
    return [rule for rule, holds in rules.items() if not holds]


def _may_not_arrive(script: Script) -> bool:
    return script.quitter == CLIENT and script.phase != "response"


def _interim_rules(script: Script, client: Seen, *, has_proxies: bool) -> dict[str, bool]:
    if client.interim is None:
        return {}
    count = client.interim.count(100)
    return {
        "the client gets at most one 100": count <= script.expects or not has_proxies,
        "the client gets no 100 for a refused upload": not (count and script.is_refused and script.is_patient),
    }


def _response_rules(script: Script, client: Seen, server: Seen) -> dict[str, bool]:
    if not script.quitter:
        return {
            "the client gets the whole response": (client.status, len(client.body), client.is_complete)
            == (script.status, size_of(script.download), True),
            "the server gets the whole upload": server.is_complete or script.kind == "early",
        }
    if script.quitter == SERVER:
        is_cut = client.status in (0, script.status) and not client.is_complete
        return {"the client notices the failure": is_cut or client.status in BAD_GATEWAY}
    if script.phase == "response":
        has_begun = client.status == script.status and len(client.body) >= script.quits_after
        return {"the client gets the response so far": has_begun and not client.is_complete}
    return {"the client gets no response": not client.status}


def _log_rules(script: Script, logs: Sequence[Sequence[Mapping]], at: int, server: Seen) -> list[tuple[str, bool]]:
    if len(logs[at]) != 1:
        is_unreached = _may_not_arrive(script) and not server.requests and not any(logs[at:])
        return [("logs the request once", is_unreached)]
    (entry,) = logs[at]
    flags, status = set(entry["response_flags"].split(",")) - {"-"}, entry["response_code"]
    is_tunnel = script.kind == "websocket"
    if not script.quitter:
        return [
            ("blames nobody", not flags or (is_tunnel and not script.passes_close)),
            ("logs the status", status == script.status or (is_tunnel and status == 200)),
        ]
    # A closed tunnel looks like a finished one, and the 503 of the next proxy like any other response.
    may_not_know = (is_tunnel and not (script.resets and script.passes_close)) or (status == 503 and at < len(logs) - 1)
    blamed = CLIENT_FLAGS if script.quitter == CLIENT else SERVER_FLAGS
    return [(f"blames the {script.quitter}", flags <= blamed and (bool(flags) or may_not_know))]


def report(scripts: Sequence[Script], clients: Mapping[int, Seen], servers: Mapping[int, Seen], logs) -> list[str]:
    """A text for each exchange with problems. ``logs`` has all entries of each proxy."""
    texts = []
    for script in scripts:
        client, server = clients[script.number], servers.get(script.number, Seen())
        own = [[entry for entry in log if entry["path"] == script.path] for log in logs]
        if found := problems(script, client, server, own):
            keys = ("response_code", "response_flags", "response_code_details")
            entries = [[[entry[key] for key in keys] for entry in log] for log in own]
            texts.append(f"not true: {found}\n  {script}\n  client: {client}\n  server: {server}\n  logs: {entries}")
    return texts
