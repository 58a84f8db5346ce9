"""Settings, limits and status of the agent, and the address of the node agent on this machine."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING

import attrs

from meshd.certs.renewal import Rotation
from meshd.certs.spiffe.svid import Identity
from meshd.certs.x509.keygen import KeyMaker
from meshd.net.abc import Connection, Network, Resolver
from meshd.net.address import Address
from meshd.net.backoff import Backoff
from meshd.net.handover import TransferableResources
from meshd.net.timers import Timers
from meshd.protocol.messages.proxy import Registration
from meshd.units import KIB, MIB, SECONDS

if TYPE_CHECKING:
    from meshd.agent.neighbours import Neighbours
    from meshd.agent.shared_parts import SharedParts
    from meshd.net.clients.tunnel import TunnelDialer


@attrs.frozen
class AgentLimits:
    """Timeouts and size limits for the control plane's responses."""

    connect_timeout: float = 5 * SECONDS
    """For each address of the control plane: TCP and TLS."""
    request_timeout: float = 15 * SECONDS
    """For a whole request, without the waiting time of a poll."""
    poll_wait: float = 30 * SECONDS
    """The requested waiting time of a poll (``Prefer: wait=30``)."""
    poll_interval: float = 1 * SECONDS
    """The shortest time between two polls with immediate responses and no news. It limits the load that a bug in the
    control plane can cause."""
    news_interval: float = 0.05 * SECONDS
    """The shortest time between any two polls."""
    fetch_timeout: float = 60 * SECONDS
    """For all parts of a configuration together. The next attempt continues with the missing ones."""
    start_timeout: float = 5 * SECONDS
    """For the first configuration from a control plane. Then the proxy starts with the saved one."""
    leave_timeout: float = 2 * SECONDS
    max_message: int = 512 * KIB
    max_manifest: int = 1 * MIB
    max_parts: int = 256 * MIB
    """The size limit of a response with parts, on-demand services or secrets: that of a whole snapshot."""
    max_fetch_rounds: int = 64
    """The highest number of requests for parts. The levels of a manifest's tree, times the batches of a level, are far
    below."""


@attrs.frozen
class AgentConfig:
    """The configuration of one proxy's agent.

    If ``namespace`` and ``service_account`` are "", the token determines them.
    """

    control: Address
    node: str
    others: tuple[Address, ...] = attrs.field(default=(), kw_only=True)
    """Other control planes of the same mesh. Each of them is sufficient."""
    namespace: str = ""
    service_account: str = ""
    registration: Registration = Registration()
    """The registration of this proxy. The agent updates its health."""
    token: str = attrs.field(default="", repr=False)
    token_file: Path | None = attrs.field(default=None, kw_only=True)
    """The file of the token. It is read again for each use, because Kubernetes and others renew tokens."""
    trust_bundle: str = ""
    """The first trusted roots, PEM."""
    ca_hash: str = ""
    """``sha256:…`` of the root's public key, instead of the roots or in addition to them."""
    state_dir: Path | None = None
    """The directory for the identity and the configuration; None stores nothing."""
    expired_identities: tuple[Identity, ...] = attrs.field(default=(), kw_only=True, repr=False)
    """Those that `meshd join` and other proxies have stored on this machine. One may have the latest key."""
    certificate_ttl: int = 0
    """The requested lifetime of certificates in seconds; 0 is the control plane's default."""
    limits: AgentLimits = AgentLimits()
    rotation: Rotation = Rotation()
    backoff: Backoff = Backoff()


@attrs.frozen
class AgentDependencies:
    """External functions of an agent. ``wall_clock`` returns seconds since the epoch."""

    network: Network
    resolver: Resolver
    rng: Random
    key_maker: KeyMaker
    wall_clock: Callable[[], float]
    resources: TransferableResources = attrs.field(factory=TransferableResources)
    """Resources from the previous process, and for the next one: the lock of the state directory."""
    lender: NodeAgentSocket | None = None
    """The node agent of this machine, which may provide an identity; None: there is none."""
    find_token: Callable[[], str] = lambda: ""
    """Finds a join token on this machine, if none is configured; "" if there is none."""
    own_address: Callable[[], str] | None = None
    """Returns the present address of this machine, or raises ``OSError``. None: the registered address is fixed."""
    shared_parts: SharedParts | None = None
    neighbours: Neighbours | None = None
    proxy_dialer: TunnelDialer | None = None
    """Reaches a control plane through ``HTTPS_PROXY``; None without that variable."""


@attrs.frozen
class AgentStatus:
    """The status of an agent. Times are seconds since the epoch, 0 for never."""

    ready: bool
    reason: str
    """Why it is not ready, "" if it is."""
    node: str
    control: str
    spiffe_id: str
    certificate_expiry: float
    certificate: str
    """A ``Freshness``, or "" if there is no certificate."""
    version: str
    """The version of the applied configuration, "" for none."""
    from_disk: bool
    """Whether no control plane has confirmed this configuration since the start."""
    refused: str
    refused_reason: str
    connected: bool
    """Whether the last request to the control plane succeeded."""
    last_contact: float
    problem: str
    """The last error, "" if the last request succeeded."""
    control_planes: tuple[str, ...] = ()
    """The addresses of all control planes. ``control`` is the present one."""
    last_contacts: tuple[tuple[str, float], ...] = ()
    """Each of these addresses with the time of the last successful request to it."""
    state: str = ""
    """The state directory, "" without one."""
    state_problem: str = ""
    """Why the last write to it has failed."""
    renewal_problem: str = ""
    """Why the last renewal of the certificate has failed."""
    problem_kind: str = ""
    renewal_problem_kind: str = ""
    """The ``LinkFault`` of each of the two problems, if it has one."""


@attrs.frozen(eq=False)
class NodeAgentSocket:
    """The node agent's socket.

    ``named``: whether a service account is configured, so that other identities cannot be used.
    """

    path: str
    connect: Callable[[], Awaitable[Connection]]
    """Raises ``ConnectionLost`` if no node agent is running."""
    timers: Timers
    named: bool = False
