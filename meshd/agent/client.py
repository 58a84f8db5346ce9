"""The HTTPS client for the control plane's API, with failover between several control planes.

A channel has at most one connection and sends one request at a time. The poll loop and the other
loops have their own channels. A connection belongs to the identity that it was opened with: after a change of the
identity, the next request opens a new connection. A failed or cancelled request closes the connection. If a request
fails on a *reused* connection before any response, it is repeated once on a new one, because every request of the
protocol may be repeated.

A poll asks for heartbeats. If a connection has had one, and the next is late, the control plane hangs, and the poll
fails before its timeout.

Redirects and compressed responses are rejected. They are not part of the protocol, and a server could use them
to redirect the agent or exhaust its memory.
"""

from __future__ import annotations

import logging
import math
import ssl
import zlib
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final, NamedTuple, TypeVar

import attrs
import trio

from meshd.agent.origin import DataOrigin
from meshd.agent.settings import AgentConfig, AgentDependencies
from meshd.certs.credentials import IdentityHolder
from meshd.certs.spiffe.id import peer_spiffe_id
from meshd.certs.tls.contexts import TlsContexts
from meshd.errors import (
    ConfigError,
    ConnectionLost,
    DeadlineExceeded,
    IdentityError,
    LinkFault,
    MeshdError,
    ProtocolError,
    TlsAlert,
    UpstreamError,
    link_fault_of,
)
from meshd.net.abc import Connection
from meshd.net.address import Address, is_loopback
from meshd.net.http.abc import Body, read_all
from meshd.net.http.h1.client import H1ClientConnection, H1ClientStream
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.net.http.retry_after import retry_after
from meshd.net.tls.connection import Verify, wrap_client
from meshd.protocol.messages.heartbeat import HEARTBEAT_HEADER, HEARTBEAT_TIMEOUT
from meshd.protocol.messages.problems import known_kind
from meshd.protocol.messages.proxy import (
    CONTROL_PATH,
    MAX_MESSAGE_SIZE,
    NODE_HEADER,
    STALE_HEADER,
    STALE_REGISTRY,
    ErrorBody,
    PartsRequest,
    read,
    write,
)

log = logging.getLogger(__name__)


T = TypeVar("T")


MAX_RETRY_AFTER: Final = 300.0
"""The longest pause in seconds that a control plane can ask for."""
FAILBACK_DELAY: Final = 600.0
"""Seconds until a failed control plane is tried again. Otherwise a restarted control plane would have no proxies."""
STALENESS: Final = {None: 0, STALE_REGISTRY: 1}
"""The order of preference among the values of ``STALE_HEADER``. All other values come last."""


class ControlPlaneFailover:
    """All control planes are equivalent.

    If one fails, all channels of the agent use the next one together, and return later. The same holds if one is
    stale while another one is not.
    """

    def __init__(self, addresses: Sequence[Address], node: str = "", *, back_after: float = FAILBACK_DELAY) -> None:
        """Choose the first control plane from ``node``, so that the proxies of a mesh are distributed."""
        assert addresses, "an agent needs a control plane"
        self.addresses = tuple(dict.fromkeys(addresses))
        self._preferred = zlib.crc32(node.encode()) % len(self.addresses)
        self._failback_delay = back_after
        self._index = self._preferred
        self._failback_at = math.inf
        self._staleness: dict[Address, int] = {}
        """What each control plane has said in its last response, unless a request has failed since then."""

    @property
    def current(self) -> Address:
        """The present control plane."""
        if self._index != self._preferred and trio.current_time() >= self._failback_at:
            self._index = self._preferred
        return self.addresses[self._index]

    def leave(self, address: Address) -> None:
        """Change to the next control plane, unless another channel has already done so."""
        if address != self.current or len(self.addresses) == 1:
            return
        self._change_to((self._index + 1) % len(self.addresses))

    def note_response(self, address: Address, stale: bytes | None) -> None:
        """Record the ``STALE_HEADER`` of a successful request, and leave a stale control plane for a better one."""
        self._staleness[address] = STALENESS.get(stale, len(STALENESS))
        best = min(self._staleness, key=self._staleness.__getitem__)
        if self._staleness[best] < self._staleness.get(self.current, 0):
            self._change_to(self.addresses.index(best))

    def note_failure(self, address: Address) -> None:
        """Record a failed request, so that no channel changes to this control plane because it was current."""
        self._staleness.pop(address, None)

    def _change_to(self, index: int) -> None:
        address, self._index = self.current, index
        self._failback_at = trio.current_time() + self._failback_delay
        log.warning(
            "the agent now uses another control plane", extra={"left": str(address), "control": str(self.current)}
        )

    def fail_back(self) -> None:
        """Return to the first control plane, because the reason for the change no longer exists."""
        self._index = self._preferred

    def __len__(self) -> int:
        return len(self.addresses)

    def __str__(self) -> str:
        return ", ".join(map(str, self.addresses))


# Requests to the control plane: HTTPS on one kept connection, with a deadline and a size limit for each.

ALPN = ("http/1.1",)


class Unreachable(MeshdError):
    """The control plane did not respond, or the response was invalid. A retry may help."""


class ControlError(MeshdError):
    """The control plane rejected a request.

    Args:
        status: HTTP status.
        body: The error in the response.
        retry_after: Seconds after which to try again, 0 if unknown.
    """

    def __init__(self, status: int, body: ErrorBody, retry_after: float = 0.0) -> None:
        super().__init__(f"{body.message}{'; ' if body.hint else ''}{body.hint}")
        self.status = status
        self.code = body.code
        self.link_fault = known_kind(LinkFault, body.fault)
        self.retry_after = retry_after

    @property
    def final(self) -> bool:
        """Whether the same request would be rejected again."""
        return 400 <= self.status < 500 and self.status not in (408, 409, 425, 429)


def requested_delay(error: Exception) -> float:
    """The seconds for which the control plane wants no further request; 0 for other errors."""
    return error.retry_after if isinstance(error, ControlError) else 0.0


class OtherTrustDomain(IdentityError):
    """The server has the certificate of a control plane from our roots, but for another trust domain."""

    link_fault = LinkFault.TRUST_DOMAIN

    def __init__(self, message: str, trust_domain: str) -> None:
        super().__init__(message)
        self.trust_domain = trust_domain


@attrs.frozen
class BootstrapTrust:
    """How to authenticate the control plane while there is no identity.

    ``roots_pem`` "" accepts any server. It is only used to fetch roots that are compared with a pin before their use.
    """

    roots_pem: str
    trust_domain: str = ""
    """If it is empty, any trust domain below the roots is accepted."""


@attrs.frozen
class ControlPlaneRequest:
    """A request to send."""

    method: bytes
    path: str
    body: bytes = attrs.field(default=b"", repr=False)
    headers: tuple[tuple[bytes, bytes], ...] = attrs.field(default=(), repr=False)
    limit: int = 0
    """The size limit of the response body in bytes; 0 for ``AgentLimits.max_message``."""
    timeout: float = 0.0
    """The timeout for connecting, sending, and the complete response; 0 for ``AgentLimits.request_timeout``."""

    @property
    def is_poll(self) -> bool:
        """Whether the control plane may wait before it responds."""
        return any(name == b"prefer" for name, _ in self.headers)


@attrs.define(eq=False)
class _Heartbeats:
    """Receives the heartbeats of one connection (``InformationalReceiver``)."""

    _seen: bool = False
    _scope: trio.CancelScope = attrs.field(factory=trio.CancelScope)

    async def receive_head(self, stream: H1ClientStream) -> ResponseHead:
        """Wait for the response to a poll. Raises ``DeadlineExceeded`` if a heartbeat is late."""
        with trio.move_on_after(HEARTBEAT_TIMEOUT if self._seen else math.inf) as self._scope:
            return await stream.receive_head(self)
        raise DeadlineExceeded(f"the control plane has sent no heartbeat: {HEARTBEAT_TIMEOUT:.0f} s")

    async def send_informational(self, head: ResponseHead) -> None:  # noqa: ARG002 - every such response counts
        self._seen = True
        self._scope.deadline = trio.current_time() + HEARTBEAT_TIMEOUT


@attrs.frozen
class Reply:
    """A response with the status 2xx or 304."""

    status: int
    headers: Headers
    body: bytes = attrs.field(repr=False)


class ControlClient:
    """The state that all channels and loops of one agent share."""

    def __init__(
        self,
        config: AgentConfig,
        deps: AgentDependencies,
        failover: ControlPlaneFailover | None = None,
        *,
        holder: IdentityHolder | None = None,
    ) -> None:
        self.config = config
        self.deps = deps
        self.holder = holder or IdentityHolder()
        self.origin = DataOrigin()
        self.contexts = TlsContexts(self.holder, wall_clock=deps.wall_clock)
        self.failover = failover or ControlPlaneFailover((config.control, *config.others), config.node)
        self.contact = ControlPlaneConnectionStatus(config, deps, self.failover)

    def channel_to(self, address: Address) -> Channel:
        """Create a channel to one control plane, without failover."""
        return Channel(self, failover=ControlPlaneFailover((address,)))


class Channel:
    """Created and closed by the agent. Each request contains the name of the node, if there is one."""

    def __init__(
        self,
        control: ControlClient,
        trust: Callable[[], BootstrapTrust | None] = lambda: None,
        failover: ControlPlaneFailover | None = None,
    ) -> None:
        """Create a channel without a connection.

        Args:
            control: The settings, the network and the present identity.
            trust: Returns how to authenticate the control plane without an identity; None uses the identity.
            failover: Other addresses than those of ``control``; a host may be a DNS name.
        """
        self._failover = failover or control.failover
        self._shared_failover = control.failover
        self._deps = control.deps
        self._contexts = control.contexts
        self.limits = control.config.limits
        self._headers = [(b"accept", b"application/json")]
        if control.config.node:
            self._headers.append((NODE_HEADER, control.config.node.encode("ascii", "replace")))
        self._trust = trust
        self._address = self._failover.current
        self.unanswered_path = ""
        """The path of the last request that was sent, until it has a response."""
        self._client: H1ClientConnection | None = None
        self._opened_with: object = None
        self._peer = ""
        """The IP address that was dialled last."""
        self._has_alternative = True
        """Whether a new connection may reach another control plane. A load balancer may hide several behind one address."""
        self._heartbeats = _Heartbeats()

    @property
    def is_open(self) -> bool:
        """Whether it has an idle connection that its control plane has not closed."""
        return self._client is not None and self._client.is_available()

    def close(self) -> None:
        """Close the connection, if there is one."""
        if self._client is not None:
            self._client.close()
            self._client = None

    async def request(self, request: ControlPlaneRequest) -> Reply:
        """Send a request, and wait for the complete response.

        Raises:
            Unreachable: there was no response, or an invalid one.
            ControlError: the control plane rejected the request.
            IdentityError: the server is not our control plane, or does not accept our certificate.

        Cancellation: the connection is closed.
        """
        try:
            reply = await self._send_request(request)
        except MeshdError as error:
            if not isinstance(error, ControlError) or error.status >= 500:
                self._shared_failover.note_failure(self._address)
                self._failover.leave(self._address)
            if isinstance(error, Unreachable):
                # A name may have the addresses of several control planes.
                self._deps.resolver.report_failure(self._address.host, self._peer)
            raise
        self._shared_failover.note_response(self._address, reply.headers.get(STALE_HEADER))
        return reply

    async def download(self, method: bytes, path: str, body: bytes = b"") -> bytes:
        """Request a piece of a configuration, and return the body of the response. Raises as ``request``.

        If the control plane limits the rate of requests, this waits. So the caller needs a deadline.
        """
        request = ControlPlaneRequest(method, path, body, (), self.limits.max_parts, self.limits.fetch_timeout)
        while True:
            try:
                return (await self.request(request)).body
            except ControlError as error:
                if error.code != "too_many_requests":
                    raise
                await trio.sleep(max(error.retry_after, self.limits.poll_interval))

    async def fetch_digests(self, path: str, digests: tuple[str, ...]) -> bytes:
        """Download parts or on-demand services by their digests."""
        return await self.download(b"POST", path, write(PartsRequest(digests)))

    async def _send_request(self, request: ControlPlaneRequest) -> Reply:
        timeout = request.timeout or self.limits.request_timeout
        try:
            with trio.fail_after(timeout):
                return await self._request(request)
        except trio.TooSlowError as error:
            raise Unreachable(f"the control plane at {self._address} did not respond within {timeout:.0f} s") from error
        except UpstreamError as error:
            if isinstance(error.__cause__, TlsAlert):
                raise self._refused_certificate_error(error.__cause__) from error
            raise Unreachable(f"the connection to {self._address} failed: {error}") from error
        except ProtocolError as error:
            raise Unreachable(
                f"the server at {self._address} does not use the control plane's protocol: {error}"
            ) from error
        except TlsAlert as error:
            raise self._refused_certificate_error(error) from error
        except (ConnectionLost, DeadlineExceeded) as error:
            raise Unreachable(f"{self._address}: {error}") from error

    def _refused_certificate_error(self, alert: TlsAlert) -> IdentityError:
        return IdentityError(
            f"the control plane at {self._address} does not accept the certificate of this proxy: {alert}"
        ).with_link_fault(LinkFault.CERTIFICATE_REFUSED)

    async def _request(self, request: ControlPlaneRequest) -> Reply:
        previous = self._client
        client = await self._current_client()
        try:
            return await self._exchange(client, request)
        except (UpstreamError, ConnectionLost) as error:
            if client is not previous or isinstance(error.__cause__, TlsAlert):
                raise
        return await self._exchange(await self._current_client(), request)

    async def _exchange(self, client: H1ClientConnection, request: ControlPlaneRequest) -> Reply:
        stream = client.open()
        done, self.unanswered_path = False, request.path
        heartbeat = ((HEARTBEAT_HEADER, b"1"),) if request.is_poll and self._has_alternative else ()
        try:
            head = RequestHead(
                request.method,
                request.path.encode("ascii"),
                str(self._address).encode("ascii"),
                Headers.of((*self._headers, *request.headers, *heartbeat)),
                length=len(request.body),
                scheme=b"https",
            )
            await stream.send_head(head, request.body, end=True)
            response = await (self._heartbeats.receive_head(stream) if heartbeat else stream.receive_head())
            body = b""
            if response.status != 304:
                body = await self._read_body(stream.body, response, request.limit or self.limits.max_message)
            done, self.unanswered_path = True, ""
        finally:
            stream.finish()
            if not done:
                self.close()
        return self._check_response(response, body)

    async def _read_body(self, body: Body, response: ResponseHead, limit: int) -> bytes:
        if response.length is not None and response.length > limit:
            raise Unreachable(f"{self._address} sent a response of {response.length} bytes; the limit is {limit}")
        data = await read_all(body, limit)
        if data is None:
            raise Unreachable(f"{self._address} sent a response of more than {limit} bytes, which is the limit")
        return data

    def _check_response(self, response: ResponseHead, body: bytes) -> Reply:
        if response.headers.get(b"content-encoding") not in (None, b"identity"):
            raise Unreachable(f"{self._address} sent a compressed response, which is not supported")
        if response.status in (200, 204, 304):
            return Reply(response.status, response.headers, body)
        if 300 <= response.status < 400:
            raise Unreachable(
                f"{self._address} sent a redirect, which is not followed: use the control plane's own address"
            )
        raise ControlError(
            response.status, _error_body(response.status, body), min(retry_after(response.headers), MAX_RETRY_AFTER)
        )

    async def _current_client(self) -> H1ClientConnection:
        trust = self._trust()
        credentials: object = trust if trust is not None else self._contexts.identity()
        is_current = self._address == self._failover.current
        if is_current and self._client is not None and self._client.is_available() and self._opened_with is credentials:
            return self._client
        self.close()
        self._address = self._failover.current
        connection = await self._connect(trust)
        self._opened_with = credentials
        self._client, self._heartbeats = H1ClientConnection(connection), _Heartbeats()
        return self._client

    async def _connect(self, trust: BootstrapTrust | None) -> Connection:
        context, verify = self._tls_settings(trust)
        handshake = partial(wrap_client, context=context, verify=verify)
        connect_directly = partial(self._connect_directly, handshake)
        if self._deps.proxy_dialer is None or not self._address.host:
            return await connect_directly()
        opened = await self._deps.proxy_dialer.connect_either(self._address, connect_directly, handshake)
        return opened.connection

    async def _connect_directly(self, handshake: Callable[[Connection], Awaitable[Connection]]) -> Connection:
        failure: MeshdError = ConnectionLost("the host name has no address")
        hosts = await self._deps.resolver.resolve(self._address.host or "127.0.0.1")
        self._has_alternative = len(self._failover) > 1 or len(hosts) > 1 or not all(map(is_loopback, hosts))
        for host in hosts:
            address, self._peer = Address(host, self._address.port), host
            try:
                with trio.fail_after(self.limits.connect_timeout):
                    return await handshake(await self._deps.network.connect(address))
            except trio.TooSlowError:
                failure = ConnectionLost(f"{address} did not respond within {self.limits.connect_timeout:.0f} s")
            except OtherTrustDomain as error:
                failure = error
            except IdentityError as error:
                # On the same machine, the proxy reads the new mesh's descriptor when it starts.
                hint = "; if you have created a new mesh, restart this proxy" if is_loopback(self._address.host) else ""
                failure = IdentityError(
                    f"the server at {self._address} is not the control plane of this mesh: {error}{hint}"
                ).with_link_fault(link_fault_of(error) or LinkFault.WRONG_SERVER)
            except (ConnectionLost, ProtocolError) as error:
                failure = error
            self._deps.resolver.report_failure(self._address.host, host)
        raise failure

    def _tls_settings(self, trust: BootstrapTrust | None) -> tuple[ssl.SSLContext, Verify | None]:
        if trust is None:
            domain = self._contexts.identity().spiffe_id.removeprefix("spiffe://").partition("/")[0]
            return self._contexts.mesh_client(alpn=ALPN), _control_plane_verifier(domain)
        if not trust.roots_pem:
            return self._contexts.web_client(alpn=ALPN, insecure_skip_verify=True), None
        try:
            context = self._contexts.web_client(alpn=ALPN, roots_pem=trust.roots_pem, verify_host=False)
        except ConfigError as error:
            raise IdentityError(str(error)) from error
        return context, _control_plane_verifier(trust.trust_domain)


EXPECTED_ERRORS = (Unreachable, ControlError, IdentityError, ConfigError)
"""The errors that the loops of an agent handle."""
REJOIN_ACTIVITY = "rejoining"
MAX_REDIALS = 8
"""New connections in search of the replica that has a registration. A load balancer may choose one at random."""
FAILOVER_DELAY = 0.05
"""Seconds until the next control plane is tried."""


class _Failure(NamedTuple):
    text: str = ""
    fault: LinkFault | None = None


class ControlPlaneConnectionStatus:
    """The state of the contact with the control planes: the errors of each loop, and the pauses after them."""

    def __init__(
        self, config: AgentConfig, deps: AgentDependencies, failover: ControlPlaneFailover | None = None
    ) -> None:
        self._config = config
        self._deps = deps
        self._failover = failover or ControlPlaneFailover((config.control,))
        self.connected = False
        self.last = 0.0
        """The time of the last success in seconds since the epoch; 0 for never."""
        self._problems: dict[str, _Failure] = {}

    @property
    def problem(self) -> str:
        """The present problem, "" if there is none."""
        return next(iter(self._problems.values()), _Failure()).text

    @property
    def fault(self) -> LinkFault | None:
        """The kind of ``problem``, if it has one."""
        return next(iter(self._problems.values()), _Failure()).fault

    def worked(self, activity: str, *others: str) -> None:
        """Record a success. It also ends the problems of ``others``."""
        if not self.connected:
            log.info("the control plane responds", extra={"control": str(self._failover.current)})
        self.connected = True
        self.last = self._deps.wall_clock()
        for other in others:
            self._problems.pop(other, None)
        if self._problems.pop(activity, None) is not None:
            log.info("%s works again", activity)

    def forget(self, activity: str) -> None:
        """Remove a problem without a success."""
        self._problems.pop(activity, None)

    def failed(self, activity: str, error: Exception, failures: int) -> None:
        """Record a failure, with the number of consecutive failures."""
        # Log each new problem once, not each attempt.
        if str(error) != self._problems.get(activity, _Failure()).text:
            log.warning("%s failed", activity, extra={"error": str(error), "failures": failures})
        self.connected = isinstance(error, ControlError)
        self._problems[activity] = _Failure(str(error), link_fault_of(error))

    def pause(self, error: Exception, failures: int) -> float:
        """Return the seconds to wait before the next attempt."""
        if failures < len(self._failover):
            # First try the other control planes.
            return FAILOVER_DELAY
        return self._config.backoff.after(failures, self._deps.rng.random(), at_least=requested_delay(error))


async def request_all(channels: Sequence[Channel], request: ControlPlaneRequest) -> None:
    """Send a request to several control planes. One successful control plane is sufficient.

    Raises:
        Unreachable, ControlError, IdentityError, ConfigError: none of them accepts it.
    """
    failures: list[Exception] = []
    for channel in channels:
        try:
            await channel.request(request)
        except EXPECTED_ERRORS as error:
            failures.append(error)
    if len(failures) == len(channels):
        raise failures[0]


def bearer_headers(token: str) -> tuple[tuple[bytes, bytes], ...]:
    """The header with a token; none for ""."""
    return ((b"authorization", b"Bearer " + token.encode("ascii", "replace")),) if token else ()


def fill_message(
    rows: tuple[T, ...], message: Callable[[tuple[T, ...]], object], encode: Callable[[object], bytes] = write
) -> tuple[int, bytes]:
    """The number of rows that fit into one message, from the first one, and this message."""
    count = len(rows)
    while len(body := encode(message(rows[:count]))) > MAX_MESSAGE_SIZE:
        count //= 2
    return count, body


def _control_plane_verifier(trust_domain: str) -> Verify:
    """Return a check that the peer is the control plane of a trust domain ("": of any domain below the roots)."""

    def verify(tls: ssl.SSLObject) -> str:
        identity = peer_spiffe_id(tls.getpeercert())
        if identity.path != CONTROL_PATH:
            raise IdentityError(
                f"the peer has the identity {identity}, expected spiffe://{trust_domain or '*'}{CONTROL_PATH}"
            )
        if trust_domain and identity.trust_domain != trust_domain:
            raise OtherTrustDomain(
                f"the control plane has the trust domain {identity.trust_domain}, but this proxy has {trust_domain}",
                identity.trust_domain,
            )
        return str(identity)

    return verify


def _error_body(status: int, body: bytes) -> ErrorBody:
    try:
        return read(ErrorBody, body, lenient=True)
    except ConfigError:
        return ErrorBody("unknown", f"status {status}")
