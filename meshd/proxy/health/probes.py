"""Runs one health check of the application: TCP, HTTP, gRPC or a command.

The command comes from the mesh's configuration. Therefore a sidecar runs it only if its operator has allowed this
(``--exec-probes``).

The mesh's configuration may name another host than the application's. Only the result (healthy or unhealthy) of such
a probe is used. Addresses that meshd never connects to are also excluded here
(``net/clients/blocklist.py``).
"""

from __future__ import annotations

import contextlib
import os
import signal
import ssl
import subprocess
from collections.abc import Awaitable, Callable, Mapping
from urllib.parse import quote, urljoin

import attrs
import trio

from meshd.errors import MeshdError
from meshd.net.abc import Connection, Network, Resolver
from meshd.net.address import Address
from meshd.net.clients.dialer import Dialer
from meshd.net.grpc.calls import ClientCall, call_unary, run_h2_client
from meshd.net.grpc.wire import CallFailed, Code
from meshd.net.http.abc import ClientStream
from meshd.net.http.client import ClientTls
from meshd.net.http.h1.client import H1ClientConnection
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.net.protobuf import field
from meshd.net.timers import Timers
from meshd.protocol.snapshot.root import Probe

ENV_PREFIX = "MESHD_"
"""The prefix of the sidecar's own settings, such as join tokens. Commands must not see them."""


async def run_command(command: tuple[str, ...], environ: Mapping[str, str] = os.environ) -> str:
    """Run the command to its end. Return the problem, "" if its exit code was 0.

    Cancellation: the command and all processes in its process group are killed.
    """
    environment = {name: value for name, value in environ.items() if not name.startswith(ENV_PREFIX)}
    try:
        process = await trio.lowlevel.open_process(
            list(command),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            env=environment,
            start_new_session=True,
        )
    except (OSError, ValueError) as error:
        return f"the command cannot be run: {getattr(error, 'strerror', None) or error}"
    try:
        code = await process.wait()
    finally:
        with contextlib.suppress(ProcessLookupError):
            # This also ends processes that the command left running, because the process group is its own.
            os.killpg(process.pid, signal.SIGKILL)
        with trio.CancelScope(shield=True, deadline=trio.current_time() + 1):
            await process.wait()
    return f"the exit code was {code}" if code else ""


USER_AGENT = b"meshd-probe"
MAX_RESPONSE_SIZE = 10 * 1024
"""Maximum number of bytes of a response. Source: Kubernetes' prober."""
MAX_REDIRECTS = 10
"""Source: Kubernetes' prober."""
SAFE_PATH_CHARACTERS = "/?%:@!$&'()*+,;=~-._[]"
SERVING = b"\x08\x01"
"""``HealthCheckResponse{status: SERVING}``. Source: ``grpc/health/v1/health.proto``."""


@attrs.frozen
class Prober:
    """Probes one application."""

    upstream: Address
    """The address of the application. It is used if a probe names no host."""
    network: Network
    resolver: Resolver
    timers: Timers
    source: str = ""
    """The local address of the probes; "" lets the kernel choose."""
    follows_redirects: bool = False
    """Whether an HTTP probe follows redirects to the same server, as the kubelet does."""

    async def run_probe(self, probe: Probe) -> str:
        """Send one probe within its time limit. Return the problem, "" if the application is healthy."""
        send_probe = _PROBES.get(probe.way)
        if send_probe is None:
            # A newer control plane may use an unknown type of probe. This does not make the application unhealthy.
            return ""
        reason = f"the application did not respond within {probe.timeout:g} s"
        try:
            with trio.move_on_after(probe.timeout):
                reason = await send_probe(self, probe)
        except (MeshdError, ValueError, OverflowError) as error:
            # The last two errors come from invalid probes, for example with an invalid port or header.
            reason = str(error)
        return f"{describe(probe, self.upstream)}: {reason}" if reason else ""

    async def connect(self, probe: Probe, tls: ClientTls | None = None) -> Connection:
        """Open a connection to the probe's target."""
        target = target_of(probe, self.upstream)
        dialer = Dialer(self.network, self.resolver, probe.timeout, self.source)
        return await dialer.connect(target.host, target.port, tls)


def target_of(probe: Probe, upstream: Address) -> Address:
    """Return the target of a probe: the application, unless the probe names another one."""
    return Address(probe.host or upstream.host, probe.port or upstream.port)


def path_of(probe: Probe) -> str:
    """Return the path of an HTTP probe in its encoded form."""
    return quote(probe.path if probe.path.startswith("/") else f"/{probe.path}", safe=SAFE_PATH_CHARACTERS)


def describe(probe: Probe, upstream: Address) -> str:
    """Describe a probe in a few words."""
    if probe.way == "exec":
        return f"exec {probe.command[0] if probe.command else ''}"
    url = f"{probe.way}://{target_of(probe, upstream)}"
    if probe.way == "grpc":
        return f"{url}/{probe.service}" if probe.service else url
    return url if probe.way == "tcp" else url + path_of(probe)


async def _probe_tcp(prober: Prober, probe: Probe) -> str:
    (await prober.connect(probe)).close()
    return ""


async def _probe_http(prober: Prober, probe: Probe) -> str:
    for _ in range(MAX_REDIRECTS):
        connection = await prober.connect(probe, _unverified_tls() if probe.way == "https" else None)
        request = request_of(probe, prober.upstream)
        # Some servers log an error if the client closes the connection before a short response is complete.
        head, _ = await fetch(connection, request, MAX_RESPONSE_SIZE)
        path = _redirected_path(request, head) if prober.follows_redirects else ""
        if not path:
            return "" if 200 <= head.status < 400 else f"status {head.status}"
        probe = attrs.evolve(probe, path=path)
    return f"the application redirected the probe {MAX_REDIRECTS} times"


def _redirected_path(request: RequestHead, response: ResponseHead) -> str:
    """Return the target of a redirect to the same server; "" for any other response."""
    location = response.headers.get(b"location")
    if response.status not in {301, 302, 303, 307, 308} or location is None:
        return ""
    origin = f"{request.scheme.decode()}://{request.authority.decode('latin-1')}"
    url = urljoin(f"{origin}{request.path.decode()}", location.decode("latin-1")).partition("#")[0]
    return url.removeprefix(origin) if url.startswith(f"{origin}/") else ""


async def fetch(connection: Connection, request: RequestHead, max_size: int) -> tuple[ResponseHead, list[bytes]]:
    """Send one request on its own connection. Return the head, and at most ``max_size`` bytes of the body."""
    client = H1ClientConnection(connection)
    try:
        stream = client.open()
        await stream.send_head(request, b"", end=True)
        head = await stream.receive_head()
        pieces, size = list[bytes](), 0
        while size < max_size and (piece := await stream.body.receive()):
            pieces.append(piece)
            size += len(piece)
        # Without this, the server gets a reset after a complete response, and many servers log it as an error.
        stream.finish()
    finally:
        client.close()
    return head, pieces


def request_of(probe: Probe, upstream: Address) -> RequestHead:
    """Return the request of an HTTP probe: GET, with a Host header that the probe may set.

    Raises:
        ValueError: a header is invalid.
    """
    headers = Headers.of((name.lower().encode("latin-1"), value.encode("latin-1")) for name, value in probe.headers)
    host = headers.get(b"host") or b""
    headers.remove(b"host")
    if headers.get(b"user-agent") is None:
        headers.add(b"user-agent", USER_AGENT)
    return RequestHead(
        b"GET",
        path_of(probe).encode("ascii"),
        host or str(target_of(probe, upstream)).encode("ascii", "replace"),
        headers,
        scheme=probe.way.encode("ascii"),
    )


def _unverified_tls() -> ClientTls:
    """Return TLS settings that accept any certificate.

    Kubernetes does the same, because a probe only checks the health.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return ClientTls(context)


async def _probe_grpc(prober: Prober, probe: Probe) -> str:
    method, target = "/grpc.health.v1.Health/Check", str(target_of(probe, prober.upstream))

    def check(stream: ClientStream) -> Awaitable[bytes]:
        call = ClientCall(stream, method, target, agent=USER_AGENT, max_size=MAX_RESPONSE_SIZE)
        return call_unary(call, field(1, probe.service.encode()) if probe.service else b"")

    try:
        response = await run_h2_client(await prober.connect(probe), check, prober.timers)
    except CallFailed as error:
        if error.code is Code.UNIMPLEMENTED:
            return "it does not implement the service grpc.health.v1.Health"
        raise
    return "" if response == SERVING else "its gRPC health status is not SERVING"


async def _probe_exec(_: Prober, probe: Probe) -> str:
    return await run_command(probe.command)


_PROBES: dict[str, Callable[[Prober, Probe], Awaitable[str]]] = {
    "http": _probe_http,
    "https": _probe_http,
    "tcp": _probe_tcp,
    "grpc": _probe_grpc,
    "exec": _probe_exec,
}
