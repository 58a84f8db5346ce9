"""The settings of sidecars, gateways and the node agent. The command line or a test creates them. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Literal

import attrs

from meshd.app.proxy.probes import AppProbes
from meshd.net.address import Address
from meshd.protocol.messages.scraping import ScrapingSettings
from meshd.proxy.flags import Setting

if TYPE_CHECKING:
    from meshd.app.proxy.port_choice import PortReport
    from meshd.config.documents.publish import Site
    from meshd.protocol.messages.proxy import GatewayTopology


DRAIN_TIMEOUT = 5.0
"""Seconds for active requests to finish (Istio's terminationDrainDuration)."""

AUTO_PORT = 80
"""The port that an application with ``--upstream auto`` has for the mesh, whatever its real one is."""
AUTO_UPSTREAM = Address("127.0.0.1", AUTO_PORT)

LETS_ENCRYPT = "https://acme-v02.api.letsencrypt.org/directory"


@attrs.frozen
class ListenAddress:
    """An address to listen at.

    ``address`` None: do not listen (``off``). ``explicit``: the user gave the address, so a port that is in use is an
    error. ``fixed``: the port is a default port plus ``--port-offset``, so a port that is in use is an error, too.
    Otherwise the next free port is used.
    """

    address: Address | None
    explicit: bool = False
    fixed: bool = False

    @classmethod
    def default(cls, host: str, port: int) -> ListenAddress:
        """A default address. Another port may replace it."""
        return cls(Address(host, port))

    def with_offset(self, offset: int) -> ListenAddress:
        """A default address with ``offset`` added to its port. An address from the user stays the same."""
        if self.explicit or self.address is None:
            return self
        return ListenAddress(Address(self.address.host, self.address.port + offset), fixed=True)


@attrs.frozen
class Logging:
    """``format`` is ``text`` or ``json``; ``level`` a name of ``logging``; ``access_log`` a path, ``-`` or ``off``."""

    format: str = "text"
    level: str = "info"
    access_log: str = "-"


@attrs.frozen
class ControlAccess:
    """The address of a proxy's control plane, and the proof of the proxy's identity.

    ``url`` "" without a local control plane: there is none. ``token`` is a join token for the first certificate.
    ``trust_bundle`` (PEM) or ``ca_hash`` (``sha256:`` of a root's public key) verify the control plane.
    """

    url: str = ""
    """Several URLs are separated by commas, if a mesh has several control planes."""
    token: str = attrs.field(default="", repr=False)
    trust_bundle: str = ""
    ca_hash: str = ""
    identity: Path | None = None
    """The directory of the first identity, created by ``meshd join``; None without one."""
    token_file: Path | None = None
    """The file of the token. Another program may renew it, so the proxy reads it again whenever it needs the token."""

    @property
    def addresses(self) -> tuple[Address, ...]:
        """The addresses of the control planes.

        Raises:
            ConfigError: an address is not valid.
        """
        return tuple(Address.parse(each.removeprefix("https://")) for each in self.url.split(","))


@attrs.frozen
class Workload:
    """The workload of a proxy. ``service_account`` "" means the service's name, or else ``default``."""

    namespace: str = "default"
    service_account: str = ""
    service: str = ""
    labels: tuple[tuple[str, str], ...] = ()
    group: str = ""
    """The WorkloadGroup in its namespace with more settings."""


@attrs.frozen
class ServiceBind:
    """A local port for one service of the mesh: ``--bind reviews:9080=127.0.0.1:9080``."""

    host: str
    port: int
    address: Address
    variable: str = ""
    """The variable with its URL, if a project has added the bind; "" for one of the flag."""


@attrs.frozen(kw_only=True)
class ProxySettings:
    """The common settings of sidecars and gateways."""

    admin: ListenAddress = ListenAddress.default("127.0.0.1", 15000)
    health: ListenAddress = ListenAddress.default("", 15021)
    stats: ListenAddress = ListenAddress.default("", 15090)
    scraping: ScrapingSettings = ScrapingSettings()
    logging: Logging = Logging()
    drain_timeout: float | None = None
    """None without the flag: the mesh's settings apply, or else ``DRAIN_TIMEOUT``."""
    control: ControlAccess = ControlAccess()
    workload: Workload = Workload()
    config: tuple[Path, ...] = ()
    state: Path | None = None
    limits: tuple[Setting, ...] = ()
    """The changed limits of ``--limit``. Others have the default of the role."""
    default_limits: tuple[Setting, ...] = ()
    """The defaults of its platform, which the configuration can change."""
    default_variables: tuple[tuple[str, str], ...] = ()
    """The same for the variables of a ProxyConfig."""
    adapters: Path | None = None
    """The directory with this machine's Python files for policies; None: no such code runs."""
    lists: Path | None = None
    """The directory with this machine's list files; None: none are read."""
    workers: int = 1
    """Number of worker processes, or ``AUTO``. With more than one, the program itself is their supervisor."""
    loopback_ports: frozenset[int] = frozenset()
    """The ports of servers that a flag gives as ``:PORT``. They may listen at ``127.0.0.1`` or at ``::1``."""
    envoy: str = ""
    """The Envoy for the traffic: its path, or its name on PATH; "" for none."""
    redis_logins: Path | None = None
    """The file with this machine's passwords for Redis servers."""
    takeover: bool = False
    """Replace the running process of the same proxy."""
    detach: bool = False

    @property
    def is_standalone(self) -> bool:
        """Whether the proxy compiles its own configuration, and uses no control plane."""
        return bool(self.config)


@attrs.frozen(kw_only=True)
class SidecarSettings(ProxySettings):
    """``upstream`` None: the sidecar accepts no incoming requests, unless all connections are ``captured``."""

    upstream: Address | None = None
    finds_upstream: bool = False
    """``--upstream auto``. ``upstream`` is then ``AUTO_UPSTREAM``."""
    upstream_source: str = ""
    """The IP address from which the sidecar connects to ``upstream``; "": see ``proxy/upstream/inbound.py``."""
    captured: bool = False
    """The kernel redirects connections for all ports of this machine to ``inbound``.

    Each one continues to its original destination.
    """
    app_probes: AppProbes = AppProbes()
    """The application's probes, which the sidecar sends for clients of the health port."""
    app_metrics: str = ""
    """``PORT/PATH`` of the application's metrics, or several with commas. The health port serves them, too."""
    istio_agent: ListenAddress = ListenAddress(None)
    """The address for the pages that scripts request from Istio's agent."""
    inbound: ListenAddress = ListenAddress.default("", 15006)
    """Without a mesh, a default address is open only on loopback."""
    plain: bool = False
    """Accept requests from other machines before the sidecar has joined a mesh."""
    outbound: ListenAddress = ListenAddress.default("127.0.0.1", 15001)
    outbound_users: tuple[str, ...] = ()
    """Further users who may call through ``outbound`` and ``binds``."""
    protocol: str = ""
    """The protocol of the application, as in the name of a Service's port; "" means detection."""
    long_polls: str = ""
    """The paths of the application's long polls, with commas."""
    binds: tuple[ServiceBind, ...] = ()
    advertise: Address | None = None
    tunnel: bool = False
    """Serve and call through the gateways that take tunnels."""
    tunnel_control_host: str = ""
    """The host of the control plane, if ``control`` leads to a relay on this machine."""
    dns: ListenAddress | None = None
    """The address for DNS queries; None: no DNS proxy."""
    exec_probes: bool = False
    """Whether the mesh's configuration may run commands on this machine, to probe the application."""
    saves_state: bool = True
    """False: its key and its configuration stay in memory, because no later sidecar would read them."""


@attrs.frozen
class Application:
    """The command of ``meshd run``."""

    command: tuple[str, ...]
    variables: Callable[[Mapping[str, str]], Mapping[str, str]] = dict
    """Gets the values of ``urls``, and returns all variables that replace the inherited ones. Raises ConfigError."""
    urls: Mapping[str, ServiceBind] = attrs.field(factory=dict)
    """Variables whose values are the URLs of binds."""
    stops_with_interrupt: bool = False
    """Whether it first gets SIGINT, if no terminal can send that. Development servers are written for Ctrl-C."""
    reserved_port: int = 0
    """A port that was free, and that no other application gets; 0 for none."""
    mesh: Path | None = None
    """The runtime directory of a mesh with which it ends."""
    note_port: Callable[[PortReport, Sequence[str], Mapping[str, str]], None] = lambda *_: None
    """Gets each result of ``--upstream auto``, with the command and its environment."""


def is_empty_directory(path: Path) -> bool:
    """Whether a path of ``--config`` is a directory without files."""
    return path.is_dir() and not any(path.iterdir())


@attrs.frozen
class MeshFiles:
    """Files that replace the ConfigMap ``istio``: MeshConfig and MeshNetworks."""

    mesh_config: Path | None = None
    mesh_networks: Path | None = None

    @property
    def named(self) -> tuple[tuple[str, Path], ...]:
        """The given files, by the ConfigMap's keys."""
        both = (("mesh", self.mesh_config), ("meshNetworks", self.mesh_networks))
        return tuple((name, file) for name, file in both if file is not None)


@attrs.frozen
class MachineCertificate:
    """An existing certificate of this machine, with its chain and its private key.

    The PEM files are read when they are needed.
    """

    certificate: Path
    key: Path


@attrs.frozen(kw_only=True)
class AgentSettings:
    """The settings of the agent.

    An empty ``node`` means the name in the proof. ``socket`` and ``state`` None mean the default paths.
    """

    control: ControlAccess = ControlAccess()
    node: str = ""
    socket: Path | None = None
    state: Path | None = None
    certificate: MachineCertificate | None = None
    kubernetes_token: Path | None = None
    """The file with the service account token of the agent's pod."""
    keep_keys: bool = False
    """Also store the private keys of programs on disk."""
    admin: ListenAddress = ListenAddress(None)
    logging: Logging = Logging(access_log="off")


@attrs.frozen
class PortMap:
    """The address to listen at for a port of a Gateway: ``--port 80=:8080``."""

    port: int
    address: Address


@attrs.frozen
class AcmeDnsSettings:
    """How the TXT records of challenges get into DNS. At most one source of the credentials is set."""

    provider: Address | Path | Literal["cloudflare"]
    """A server for dynamic updates, a program, or the name of an API."""
    credentials: str = attrs.field(default="", repr=False)
    credentials_file: Path | None = None
    secret: tuple[str, str] | None = None
    """The namespace and the name of a Secret."""
    domains: tuple[str, ...] = ()
    """Only their hosts use DNS; empty for all hosts."""
    resolver: Address | None = None
    zones: tuple[str, ...] = ()
    wait: float = 0.0
    check: Literal["servers", "resolver", "none"] = "servers"


@attrs.frozen
class AcmeSettings:
    """The authority for automatic certificates, and the operator's account there."""

    email: str
    directory: str = LETS_ENCRYPT
    roots: Path | None = None
    """The root certificates for connections to the authority; None for those of the system."""
    external_id: str = ""
    external_key: bytes = attrs.field(default=b"", repr=False)
    """The name and the key of an existing account, if the authority needs one."""
    dns: AcmeDnsSettings | None = None


def may_redirect(ports: Iterable[PortMap]) -> bool:
    """Whether a gateway uses port 80 for a redirect to HTTPS. A user who moves only port 443 may not open it."""
    moved = {mapping.port for mapping in ports}
    return 80 in moved or 443 not in moved


def has_private_acme(acme: AcmeSettings | None) -> bool:
    """Whether the authority may verify private names. Let's Encrypt does not, and neither does its staging server."""
    if acme is None:
        return False
    return not acme.directory.removeprefix("https://").partition("/")[0].endswith(".letsencrypt.org")


@attrs.frozen(kw_only=True)
class GatewaySettings(ProxySettings):
    """``ports`` maps ports of Gateways to addresses. Other ports are bound unchanged."""

    ports: tuple[PortMap, ...] = ()
    default_host: str = ""
    """The host for the other ports, unless their Gateway names one; "" for all addresses."""
    mesh: MeshFiles = MeshFiles()
    """Used in addition to ``config``."""
    acme: AcmeSettings | None = None
    """Orders the certificates of servers that name none; None: they need one."""
    istio_metrics: ListenAddress = attrs.field(default=ListenAddress(None), kw_only=True)
    """A second address for the metrics and the readiness, as Istio's agent has it."""
    published: str = ""
    """The resources of ``--publish`` as YAML. They apply in addition to ``config``."""
    sites: tuple[Site, ...] = ()
    """The sites of these resources, for the log."""
    topology: GatewayTopology | None = None
    tunnels: Address | None = None
    """The public host and the port for tunnels. The gateway listens on all addresses."""
    advertise: str = ""
    """The address at which callers reach that port; "" for the one on the route to the control plane."""

    @property
    def is_standalone(self) -> bool:
        return bool(self.config or self.published)
