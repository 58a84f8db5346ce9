"""Simulated sidecars: what a proxy's agent says to its control plane, and nothing else.

Each stands for a machine of its own, so the fewer instructions it takes here the better: TLS by
OpenSSL's own socket, one loop over all of them, answers kept as they came. Like an agent, each has a
connection for its polls and one for its registration, goes on from the version it has when the control
plane has gone, and fetches what did not come with a manifest.
"""

from __future__ import annotations

import hashlib
import heapq
import json
import random
import re
import select
import socket
import ssl
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import suppress
from itertools import count
from pathlib import Path

import attrs

from meshd.protocol.messages.proxy import MAX_BATCH_PARTS, Registration, write
from meshd.protocol.snapshot.formats import FORMAT

LENGTH = re.compile(rb"\r\ncontent-length: (\d+)")
ETAG = re.compile(rb'\r\netag: "([0-9a-f]+)"')
BUNDLE = re.compile(rb"\r\nmeshd-bundle: (\S+)")
RENEWAL = 9.0
"""Seconds between two registrations; an agent takes a little less than a third of their life."""

Reply = tuple[int, bytes, bytes]
"""Status, head, body."""
Talk = Generator[bytes | float, Reply, None]
"""Asks, or pauses for some seconds."""


@attrs.define
class Fleet:
    """All of them, and what they have in common."""

    port: int
    pki: Path
    had: list[float] = attrs.field(factory=list)
    """When each answer with another configuration was here as a whole."""
    worked: list[float] = attrs.field(factory=list)
    """How long the control plane had worked by then (``clock``), whatever else its machine did."""
    clock: Callable[[], float] = time.perf_counter
    received: int = 0
    sidecars: list[Sidecar] = attrs.field(factory=list)
    base: set[str] = attrs.field(factory=set)
    """The parts that the first one had: the others would have most of them, too."""
    _context: ssl.SSLContext = attrs.field(init=False)
    _poller: select.epoll = attrs.field(factory=select.epoll)
    _lines: dict[int, Line] = attrs.field(factory=dict)
    _due: list[tuple[float, int, Callable[[], None]]] = attrs.field(factory=list)
    _order: Iterator[int] = attrs.field(factory=count)
    _next: list[Callable[[], None]] = attrs.field(factory=list)
    """What to do once everything is read that has come."""
    apart: bool = False
    """Read all that has come before one that has another configuration polls again: on machines of their own they would
    not wait for each other."""

    def __attrs_post_init__(self) -> None:
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._context.check_hostname = False
        self._context.load_verify_locations(self.pki / "ca.crt")

    def add(self, account: str, node: str) -> None:
        """One more sidecar."""
        sidecar = Sidecar(self, account, node)
        self.sidecars.append(sidecar)
        Line(self, account, sidecar.register)
        Line(self, account, sidecar.poll)

    def secure(self, plain: socket.socket, account: str) -> ssl.SSLSocket:
        """TLS over a connection, by the certificate of an account."""
        # A context takes long to make, and each connection keeps the certificate that it had.
        self._context.load_cert_chain(self.pki / f"{account}.crt", self.pki / f"{account}.key")
        return self._context.wrap_socket(plain, do_handshake_on_connect=False)

    @property
    def coming(self) -> int:
        """How many have no configuration yet."""
        return sum(not each.version for each in self.sidecars)

    def later(self, seconds: float, do: Callable[[], None]) -> None:
        """Do something after a while."""
        heapq.heappush(self._due, (time.perf_counter() + seconds, next(self._order), do))

    def soon(self, do: Callable[[], None]) -> None:
        """Do something, once everything is read that has come if they are ``apart``."""
        if self.apart:
            self._next.append(do)
        else:
            do()

    def watch(self, line: Line, events: int) -> None:
        """Tell a connection when there is something to do."""
        self._lines[line.socket.fileno()] = line
        self._poller.register(line.socket, events | select.EPOLLET)

    def forget(self, line: Line) -> None:
        """It is about to be closed."""
        del self._lines[line.socket.fileno()]
        self._poller.unregister(line.socket)

    def run(self, until: Callable[[], bool], seconds: float) -> None:
        """Go on until something is true.

        Raises:
            TimeoutError: it has not become true.
        """
        end = time.perf_counter() + seconds
        while not until():
            now = time.perf_counter()
            if now > end:
                raise TimeoutError(f"after {seconds:.0f} s only {len(self.had)} sidecars have an answer")
            while self._due and self._due[0][0] <= now:
                heapq.heappop(self._due)[2]()
            ready = self._poller.poll(0 if self._next else 0.01)
            for number, _ in ready:
                if (line := self._lines.get(number)) is not None:
                    line.go_on()
            if self._next and not ready:
                # One by one, as more may come meanwhile.
                self._next.pop(0)()


class Line:
    """One connection and what is said on it; made anew when it is lost."""

    def __init__(self, fleet: Fleet, account: str, talk: Callable[[], Talk]) -> None:
        self._fleet, self._account, self._begin = fleet, account, talk
        self.connect()

    def connect(self) -> None:
        """Begin."""
        plain = socket.socket()
        plain.settimeout(0.0)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        plain.connect_ex(("127.0.0.1", self._fleet.port))
        self.socket = plain
        self._talk = self._begin()
        self._shaken, self._pieces = False, b""
        self._fleet.watch(self, select.EPOLLIN | select.EPOLLOUT)

    def go_on(self) -> None:
        """Something may have come."""
        try:
            if not isinstance(self.socket, ssl.SSLSocket):
                self.socket.getpeername()  # Raises where nobody listens.
                # The same descriptor, which is watched already.
                self.socket = self._fleet.secure(self.socket, self._account)
            if not self._shaken:
                self.socket.do_handshake()
                self._shaken = True
                self._say(next(self._talk))
            while piece := self.socket.recv(1 << 16):
                self._pieces += piece
                self._hear()
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError):
            return
        except OSError:
            # Nobody listens, or nobody any more.
            pass
        self._fleet.forget(self)
        self.socket.close()
        # As an agent does, which draws its first pause at random.
        self._fleet.later(random.uniform(0.1, 0.4), self.connect)

    def _hear(self) -> None:
        end = self._pieces.find(b"\r\n\r\n") + 4
        if end < 4:
            return
        head = self._pieces[:end]
        length = LENGTH.search(head)
        whole = end + (int(length[1]) if length else 0)
        if len(self._pieces) < whole:
            return
        body, self._pieces = self._pieces[end:whole], self._pieces[whole:]
        self._say(self._talk.send((int(head[9:12]), head, body)))

    def _say(self, said: bytes | float) -> None:
        if isinstance(said, bytes):
            self.socket.sendall(said)
            return
        talk = self._talk

        def resume() -> None:
            # The loop hears, too, that a connection is gone.
            with suppress(OSError):
                if self._talk is talk:
                    self._say(next(talk))

        if said:
            self._fleet.later(said, resume)
        else:
            self._fleet.soon(resume)


class Sidecar:
    """What one has, and what it says."""

    def __init__(self, fleet: Fleet, account: str, node: str) -> None:
        self._fleet = fleet
        self._common = f"host: 127.0.0.1:{fleet.port}\r\naccept: application/json\r\nmeshd-node: {node}\r\n"
        labels, number = (("app", account), ("version", "v1")), len(fleet.sidecars)
        # Nobody is ever sent there.
        address = f"10.200.{number // 250}.{number % 250 + 1}"
        self._registration = Registration(
            service=account, labels=labels, address=address, inbound_port=15006, app_port=8080
        )
        self.version = self._bundle = ""
        self._parts: set[str] = set()
        self._unread: list[bytes] = []

    def _request(self, method: str, path: str, body: bytes = b"", more: str = "") -> bytes:
        length = f"content-length: {len(body)}\r\n" if body else ""
        return f"{method} {path} HTTP/1.1\r\n{self._common}{length}{more}\r\n".encode() + body

    def register(self) -> Talk:
        """For ever."""
        while True:
            status, _, _ = yield self._request("PUT", "/v1/registration", write(self._registration, FORMAT))
            yield random.uniform(0.8, 1.0) * RENEWAL if status == 200 else 0.5

    def poll(self) -> Talk:
        """Likewise."""
        while True:
            known = f'if-none-match: "{self.version}"\r\nprefer: wait=30\r\n' if self.version else ""
            status, head, body = yield self._request("GET", "/v1/config", more=self._standing() + known)
            if status == 200:
                yield from self._take(head, body)
                yield 0.0
            elif status != 304:
                yield random.uniform(0.1, 0.4)

    def _standing(self) -> str:
        applied = json.dumps({"applied": self.version, "refused": "", "reason": ""})
        return (
            f"meshd-format: {FORMAT}\r\nmeshd-status: {applied}\r\nmeshd-bundle: {self._bundle}\r\n"
            f"meshd-news: 262144\r\n"
        )

    def _take(self, head: bytes, body: bytes) -> Talk:
        self._unread.append(body)
        if b"\r\nmeshd-news:" not in head:
            yield from self._fetch(body)
        version, bundle = ETAG.search(head), BUNDLE.search(head)
        assert version is not None
        assert bundle is not None
        self.version, self._bundle = version[1].decode(), bundle[1].decode()
        self._fleet.received += len(body)
        self._fleet.had.append(time.perf_counter())
        self._fleet.worked.append(self._fleet.clock())

    def _fetch(self, manifest: bytes) -> Talk:
        """The parts that are not here, from the top of the tree to its leaves."""
        fleet = self._fleet
        for body in self._unread:
            self._parts.update(hashlib.sha256(part).hexdigest() for part in body.split(b"\n"))
        self._unread.clear()
        wanted = list(json.loads(manifest)["branches"].values())
        while missing := [each for each in wanted if each not in self._parts and each not in fleet.base]:
            wanted = []
            for at in range(0, len(missing), MAX_BATCH_PARTS):
                some = missing[at : at + MAX_BATCH_PARTS]
                _, _, body = yield self._request("POST", "/v1/parts", json.dumps({"digests": some}).encode())
                fleet.received += len(body)
                for part in body.splitlines():
                    if part.startswith((b'{"leaves":', b'{"shards":')):
                        wanted += next(iter(json.loads(part).values())).values()
            self._parts.update(missing)
        if not fleet.base:
            fleet.base, self._parts = self._parts, set()
