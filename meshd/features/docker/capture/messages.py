"""What the node agent tells the proxy of a container, and the ports that both use. Pure.

A proxy gets its ``ProxyPlan`` in a variable, or in a ``SharedSidecar``. It then connects to the agent at an abstract Unix socket in the network
namespace of the container. It receives its listening sockets, and then a ``ContainerState`` after each change. It
sends its ``InboundPorts`` and ``Policies`` in one message when it is ready, and after each change.
A proxy keeps running while its agent is upgraded, so it ignores unknown members.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

import attrs

from meshd.protocol.messages.problems import ApplicationFault, application_fault
from meshd.protocol.messages.proxy import ContainerPort

REPLACEMENT_WAIT: Final = 15.0
"""Seconds for which calls wait for the next container of a service, as for the sidecar of a new one."""
ADAPTERS_DIRECTORY: Final = "/etc/meshd/adapters"
LISTS_DIRECTORY: Final = "/etc/meshd/lists"
REDIS_LOGINS_FILE: Final = "/etc/meshd/redis-logins"
OWN_PROXY: Final = "meshd.dev/own-proxy"
"""The label of a container whose sidecar has its own process."""
LOG_PREFIX: Final = re.compile(rb"([a-z0-9][-a-z0-9]{0,62})/([\w.-]+) \| ")
"""The service and the container."""
PLAN_VARIABLE: Final = "MESHD_PROXY_PLAN"
AGENT_SOCKET: Final = "\0meshd-agent"
MAX_INBOUND_PORTS_SIZE: Final = 2 * 7 * 65536
"""Enough for all ports, in both parts of the message."""
ISTIO_USER: Final = 1337
"""The user of the gateway."""
OUTBOUND_PORT: Final = 15001
INBOUND_PORT: Final = 15006
TUNNEL_PORT: Final = 15008
"""It accepts only mutual TLS, for all ports of the application. The server name selects the port."""
GATEWAY_TUNNEL_PORT: Final = 15009
"""The gateway takes the tunnels of other machines there, in its container and on its machine."""
DNS_PORT: Final = 15053
STATS_PORT: Final = 15090
FIRST_CONTROL_PORT: Final = 15030
"""The agent forwards this port to the first control plane, because a container may have no route to it."""
PROXY_PORTS: Final = range(15000, 15091)
FIRST_EPHEMERAL_PORT: Final = 32768
"""Source: ``ip_local_port_range`` of Linux."""
GATEWAY_PORTS: Final = {80: 8080, 443: 8443}
"""The port in the gateway's container for each port of a Gateway."""


def is_findable(port: int) -> bool:
    """Whether a port becomes a port of a service when the application listens at it."""
    return port < FIRST_EPHEMERAL_PORT and port not in PROXY_PORTS


@attrs.frozen(kw_only=True)
class ProxyPlan:
    """The settings of a proxy, which never change while it runs."""

    is_gateway: bool = False
    hostname: str
    """The container and its machine, as a part of the proxy's name."""
    namespace: str
    service: str
    service_account: str
    labels: tuple[tuple[str, str], ...] = ()
    sites: tuple[str, ...] = ()
    has_adapters: bool = False
    has_lists: bool = False
    has_redis_logins: bool = False
    """These three tell whether its container has the directory or file."""
    public_ports: tuple[tuple[int, int], ...] = ()
    """The ports of Gateways, each with the port of the machine at which Docker publishes it."""
    tunnel_address: str = ""
    """For the gateway: as in ``DockerSettings``."""
    tunnel_host: str = ""
    """Where tunnels go. For a sidecar: the host of the control plane, or "" without a tunnel."""
    control: str = ""
    token: str = attrs.field(default="", repr=False)
    trust_bundle: str = attrs.field(default="", repr=False)


@attrs.frozen(kw_only=True)
class SharedSidecar:
    """A sidecar in the proxy of its namespace (``packets.py``).

    Its descriptors are the network of the application, then its ``files``, then its ``sockets``.
    """

    plan: ProxyPlan
    container: str
    """The name of the application's container at its start."""
    address: str
    """As in ``ContainerState``."""
    owner: str
    """As the label of a sidecar with its own container."""
    machine_host: str = ""
    tunnel_port: int = 0
    files: tuple[str, ...] = ()
    """Their paths in the application's container."""
    sockets: tuple[tuple[str, int], ...] = ()


def log_prefix(sidecar: SharedSidecar) -> str:
    """The beginning of each of its lines in the output of the proxy's container. ``LOG_PREFIX`` finds it."""
    return f"{sidecar.plan.service}/{sidecar.container} | "


@attrs.frozen(kw_only=True)
class InboundPorts:
    """What the configuration of a sidecar says about the ports of its container."""

    are_forwarded: bool = False
    """A Sidecar resource leads a port to another address, so callers may use a port at which no program listens."""
    are_plaintext: bool = False
    """A PeerAuthentication has the mode DISABLE."""
    exceptions: tuple[int, ...] = ()
    """The ports for which the opposite of ``are_plaintext`` holds."""

    def accepts_mtls(self, port: int) -> bool:
        """Whether other sidecars use mutual TLS for a port."""
        return self.are_plaintext == (port in self.exceptions)

    def encode(self) -> bytes:
        """The message. It is empty for the defaults."""
        words = (b"f" * self.are_forwarded, b"p" * self.are_plaintext, *(b"%d" % each for each in self.exceptions))
        return b" ".join(filter(None, words))

    @classmethod
    def decode(cls, data: bytes) -> InboundPorts:
        """Read a message."""
        words = data.split()
        ports = tuple(int(each) for each in words if each.isdigit())
        return cls(are_forwarded=b"f" in words, are_plaintext=b"p" in words, exceptions=ports)


@attrs.frozen(kw_only=True)
class Policies:
    """What the configuration of a sidecar forbids. The defaults are for one that has not told it."""

    allows_egress: bool | None = None
    """Whether it connects to hosts outside of the mesh, and does so directly."""
    checks_callers: bool = False
    """Whether it has access policies."""
    is_strict: bool = False
    exceptions: tuple[int, ...] = ()
    """The ports for which the opposite of ``is_strict`` holds."""
    local_ports: tuple[int, ...] = ()
    """The ports that accept plaintext only from this machine. 0 stands for all that are not in ``open_ports``."""
    open_ports: tuple[int, ...] = ()

    def requires_mtls(self, port: int) -> bool:
        """Whether a port refuses callers without a sidecar."""
        return self.is_strict != (port in self.exceptions)

    def is_local_only(self, port: int) -> bool:
        """Whether a port accepts callers without a sidecar, but not from other machines."""
        if self.requires_mtls(port) or port in self.open_ports:
            return False
        return port in self.local_ports or 0 in self.local_ports

    def encode(self) -> bytes:
        """Further words for the message of ``InboundPorts``."""
        flags = {
            b"e": self.allows_egress,
            b"r": self.allows_egress is False,
            b"c": self.checks_callers,
            b"s": self.is_strict,
        }
        words = [word for word, is_set in flags.items() if is_set]
        for prefix, ports in ((b"x", self.exceptions), (b"l", self.local_ports), (b"o", self.open_ports)):
            words += [b"%b%d" % (prefix, port) for port in ports]
        return b" ".join(words)

    @classmethod
    def decode(cls, data: bytes) -> Policies:
        """Read a message."""
        words = data.split()

        def ports(prefix: bytes) -> tuple[int, ...]:
            return tuple(int(word[1:]) for word in words if word.startswith(prefix) and word[1:].isdigit())

        return cls(
            allows_egress=True if b"e" in words else False if b"r" in words else None,
            checks_callers=b"c" in words,
            is_strict=b"s" in words,
            exceptions=ports(b"x"),
            local_ports=ports(b"l"),
            open_ports=ports(b"o"),
        )


@attrs.frozen(kw_only=True)
class Peer:
    """A labelled container of the same engine, as one proxy sees it."""

    run: str
    """The identity of this start of the container. A later one may get the same addresses."""
    service: str
    """The full name of its service."""
    account: str = ""
    """The path of its SPIFFE ID: ``ns/NAMESPACE/sa/SERVICE_ACCOUNT``."""
    names: tuple[str, ...] = ()
    """The name of the container, its hostname and its short ID, in lower case."""
    addresses: tuple[str, ...] = ()
    """Its addresses in the networks that it shares with the proxy."""
    own_address: str = ""
    """It has registered this address if the machine had none when it started."""
    registered_host: str = ""
    tunnel_port: int = 0
    """The port of the machine that it has registered; 0 if it has registered its own address and ports."""
    ports: tuple[int, ...] = ()
    """The ports at which it should get requests now."""
    service_ports: tuple[int, ...] = ()
    """Its ports, also while it is unhealthy."""
    finds_ports: bool = False
    excluded_ports: tuple[int, ...] = ()
    inbound: InboundPorts = InboundPorts()
    is_starting: bool = False
    """Whether it may soon have more ports."""
    is_stopping: bool = False
    is_replaced: bool = False
    """Whether Compose has created its successor."""
    has_closed_ports: bool = False
    """Whether its program has listened, and has then closed all ports of the service, as after a crash."""
    has_sidecar: bool = True
    """Whether its sidecar has begun to serve."""
    has_rollout: bool = False
    """Whether its label asks for a Rollout."""

    def may_serve(self, port: int) -> bool:
        """Whether a port belongs to its service, or will as soon as the agent sees that a program listens at it."""
        is_found = self.finds_ports and is_findable(port) and port not in self.excluded_ports
        return is_found or port in self.service_ports


def find_sole_replaced(peers: Sequence[Peer]) -> list[Peer]:
    """The replaced containers that are the only ones of their services."""
    replaced = (each for each in peers if each.is_replaced)
    return [each for each in replaced if sum(other.service == each.service for other in peers) == 1]


@attrs.frozen(kw_only=True)
class ContainerState:
    """The present state of a proxy's container."""

    address: str = ""
    """One of its own addresses."""
    registered_host: str = ""
    tunnel_port: int | None = None
    """As in ``Peer``. None for a gateway, and after the container has ended."""
    gateway_hosts: tuple[tuple[str, str], ...] = ()
    """The ``tunnel_address`` of this machine, and the address at which this container reaches that gateway."""
    ports: tuple[ContainerPort, ...] = ()
    sites: tuple[str, ...] = ()
    password: str = attrs.field(default="", repr=False)
    long_polls: str = ""
    healthy: bool = True
    trouble: str = ""
    problem_kind: str = ""
    has_ended: bool = False
    peers: tuple[Peer, ...] = ()
    subnets: tuple[str, ...] = ()
    """The address ranges of its bridge networks."""
    outsiders: tuple[str, ...] = ()
    """The addresses in these ranges that are not in the mesh. All unknown ones may belong to a new peer."""
    relays: tuple[str, ...] = ()
    """The addresses in these ranges from which docker-proxy connects in the place of other machines."""
    docker_names: tuple[str, ...] = ()
    """The names of services with which this container means other containers. Docker answers for them."""
    unrelated_names: tuple[str, ...] = ()
    """``SERVICE.PROJECT`` of the services that it cannot reach on this machine. A real host may have such a name."""

    @property
    def fault(self) -> ApplicationFault | None:
        """The kind of ``trouble``."""
        return application_fault(self.problem_kind, self.trouble)
