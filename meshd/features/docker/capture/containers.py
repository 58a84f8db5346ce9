"""Reads the engine's description of a container, and decides what its labels mean. Pure."""

from __future__ import annotations

import math
import re
import signal
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from ipaddress import ip_network
from typing import Any, Final, NamedTuple

import attrs

from meshd.config.documents.passwords import parse_password
from meshd.config.documents.publish import REDIRECT_WWW_LABEL, parse_site
from meshd.config.model.hosts import service_host
from meshd.errors import ConfigError
from meshd.features.docker.capture.messages import OWN_PROXY, PROXY_PORTS, is_findable
from meshd.features.docker.capture.packets import SIDECAR_USER
from meshd.masking import mask_output
from meshd.protocol.messages import builds
from meshd.protocol.messages.docker import (
    ALL_PERMISSIVE,
    BEHIND_PASSWORD,
    MAX_PERMISSIVE_PORTS,
    MAX_PROBLEM_LENGTH,
    PERMISSIVE_PORTS,
    ContainerService,
    permissive_label,
)
from meshd.protocol.messages.intercepts import ALLOW_LABEL
from meshd.protocol.messages.long_polls import LONG_POLLS, long_poll_paths
from meshd.protocol.messages.proxy import MAX_CONTAINER_PORTS, MAX_LABELS, MAX_SITES, Registration
from meshd.text import mask_unprintable

INJECT: Final = "sidecar.istio.io/inject"
HOST: Final = "meshd.dev/host"
PASSWORD: Final = "meshd.dev/password"  # noqa: S105 - the name of a label
ROLLOUT: Final = "meshd.dev/rollout"
STICKY: Final = "meshd.dev/sticky"
"""The control plane reads these two among the labels of the workload."""
SERVICE: Final = "meshd.dev/service"
NAMESPACE: Final = "meshd.dev/namespace"
SERVICE_ACCOUNT: Final = "meshd.dev/service-account"
PORTS: Final = "meshd.dev/ports"
EXCLUDED_INBOUND: Final = "traffic.sidecar.istio.io/excludeInboundPorts"
EXCLUDED_OUTBOUND: Final = "traffic.sidecar.istio.io/excludeOutboundPorts"
INTERCEPTION_MODE: Final = "sidecar.istio.io/interceptionMode"
PORT_LABELS: Final = frozenset({PORTS, PERMISSIVE_PORTS, EXCLUDED_INBOUND, EXCLUDED_OUTBOUND})
_SERVICE_LABELS: Final = frozenset({HOST, PASSWORD, REDIRECT_WWW_LABEL, ROLLOUT, SERVICE, NAMESPACE, SERVICE_ACCOUNT})
KNOWN_LABELS: Final = (
    PORT_LABELS | _SERVICE_LABELS | {INTERCEPTION_MODE, INJECT, OWN_PROXY, STICKY, LONG_POLLS, ALLOW_LABEL}
)
"""The labels that users set. ``meshd check`` reports similar ones."""
ROLE: Final = "meshd.dev/role"
"""On the containers of meshd: ``agent``, ``control``, ``cleaner``, ``proxy``, ``sidecar`` or ``gateway``."""
SHARED_ROLE: Final = "proxy"
"""That of the container with the sidecars of a namespace. It ends by itself when it has none."""
OWNER: Final = "meshd.dev/owner"
"""The label of a proxy's container that tells for what it was created."""
AGENT_LABEL: Final = "meshd.dev/agent"
"""The label that names the agent of a gateway."""
OPENED_BY_AGENT: Final = "meshd.dev/opened-by-agent"
"""The label of a network whose containers cannot reach each other before the agent runs."""
ICC_OPTION: Final = "com.docker.network.bridge.enable_icc"
COMPOSE_PROJECT: Final = "com.docker.compose.project"
COMPOSE_SERVICE: Final = "com.docker.compose.service"
COMPOSE_ONE_OFF: Final = "com.docker.compose.oneoff"
COMPOSE_HOOK: Final = "com.docker.compose.hook"
COMPOSE_NUMBER: Final = "com.docker.compose.container-number"
COMPOSE_REPLACE: Final = "com.docker.compose.replace"
COMPOSE_DEPENDENCIES: Final = "com.docker.compose.depends_on"

DEFAULT_STOP_TIMEOUT: Final = 10
"""Source: ``docker stop``."""
MAX_RANGE_SIZE: Final = MAX_PERMISSIVE_PORTS
"""Of a range of TCP ports in a label. Each port has rules of its own."""
MAX_HEALTH_OUTPUT_SIZE: Final = 4096
"""Docker keeps the first bytes that a health check prints, and appends "..." (``daemon/health.go`` of moby)."""
MAX_QUOTE_LENGTH: Final = MAX_PROBLEM_LENGTH - 70
"""Of a text from Docker or a health check. The rest is for the sentence around it."""
HTTP_PORT: Final = 80
NON_HTTP_PORTS: Final = frozenset(
    {21, 22, 23, 25, 53, 110, 143, 389, 443, 445, 465, 587, 636, 993, 995, 1025, 1433, 1521, 1883, 1935, 2222, 3306}
    | {4222, 4369, 5432, 5671, 5672, 5900, 6379, 6881, 8883, 9042, 11211, 26257, 27017}
)
"""The usual ports of SSH, mail, TLS, databases and brokers."""

HTTP_PROTOCOLS: Final = ("http", "http2", "grpc", "grpc-web")
PROTOCOLS: Final = (*HTTP_PROTOCOLS, "https", "tls", "tcp")
FALSE: Final = frozenset({"false", "no", "n", "off", "0", "disabled"})
"""All other values ask for a sidecar, so that a typing error does not leave a container open."""
IGNORED_LABELS: Final = ("com.docker.", "org.opencontainers.", "org.label-schema.", "traefik.", "desktop.docker.io/")
"""Prefixes of labels that describe the image or configure other programs."""
SANDBOX_RUNTIMES: Final = ("runsc", "gvisor", "kata")
"""Parts of the names of runtimes with a network stack of their own, whose packets pass no rule of the container."""
FORWARDING_SETTINGS: Final = ("net.ipv4.ip_forward", "net.ipv4.conf.all.forwarding", "net.ipv6.conf.all.forwarding")
NAME_FILES: Final = {"HostsPath": "/etc/hosts", "ResolvConfPath": "/etc/resolv.conf"}
_DNS_LABEL: Final = re.compile(r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?")

Summary = Mapping[str, Any]
"""An item of a list from the engine."""


@attrs.frozen(kw_only=True)
class Container:
    """The part of ``GET /containers/ID/json`` that meshd uses."""

    id: str
    name: str
    hostname: str = ""
    image: str = ""
    image_name: str = ""
    labels: Mapping[str, str] = attrs.field(factory=dict)
    pid: int = 0
    """0 if it does not run."""
    created_at: str = ""
    started_at: str = ""
    finished_at: str = ""
    exit_code: int = 0
    """That of its last exit; 0 while it runs."""
    is_out_of_memory: bool = False
    """Whether the kernel has killed one of its processes for lack of memory since its last start."""
    is_restarting: bool = False
    """Whether it waits for the next start by its restart policy."""
    restarts: int = 0
    health: str = ""
    """``starting``, ``healthy``, ``unhealthy`` or ``paused``; "" without a health check."""
    health_failure: str = attrs.field(default="", eq=False)
    """How its last health check has failed. The text can change with each check, which concerns no sidecar."""
    start_error: str = ""
    """Why Docker could not start it."""
    user: str = ""
    runtime: str = ""
    network_mode: str = ""
    networks: Mapping[str, tuple[str, ...]] = attrs.field(factory=dict)
    """The addresses in each network, by its name, with IPv4 first."""
    aliases: Mapping[str, tuple[str, ...]] = attrs.field(factory=dict)
    """Its further names in each network, in lower case."""
    links: frozenset[str] = frozenset()
    """The names that it has given to other containers."""
    link_local_addresses: tuple[str, ...] = ()
    is_router: bool = False
    """Whether its settings turn on the forwarding of packets."""
    exposed: tuple[str, ...] = ()
    """As in ``8080/tcp``."""
    bound: tuple[str, ...] = ()
    """Its ports that Docker publishes at any address, in the same form."""
    published: tuple[int, ...] = ()
    """Its ports that Docker publishes to other machines."""
    published_ipv6: tuple[int, ...] = ()
    endpoints: frozenset[str] = frozenset()
    """Each connection to a network has a new ID, also if it gets the same address."""
    mounts: Mapping[str, str] = attrs.field(factory=dict)
    """The paths of the machine, by those in the container."""
    name_files: Mapping[str, str] = attrs.field(factory=dict)
    """The same for ``/etc/hosts`` and ``/etc/resolv.conf``."""
    volumes_from: tuple[str, ...] = ()
    starts_at_boot: bool = False
    stop_signal: str = "SIGTERM"
    stop_timeout: float = DEFAULT_STOP_TIMEOUT

    @classmethod
    def of(cls, plain: Mapping[str, Any]) -> Container:
        """Read the engine's response."""
        state, config, host = plain["State"], _set_fields(plain["Config"]), _set_fields(plain["HostConfig"])
        network = _set_fields(plain.get("NetworkSettings"))
        endpoints, ports = network.get("Networks", {}), network.get("Ports", {})
        stop_timeout = config.get("StopTimeout", DEFAULT_STOP_TIMEOUT)
        return cls(
            id=plain["Id"],
            name=plain["Name"].removeprefix("/"),
            hostname=config.get("Hostname", ""),
            image=plain["Image"],
            image_name=config.get("Image", ""),
            labels=config.get("Labels", {}),
            pid=_running_pid(state),
            created_at=plain.get("Created", ""),
            started_at=state["StartedAt"],
            finished_at=state.get("FinishedAt", ""),
            exit_code=state.get("ExitCode", 0),
            is_out_of_memory=state.get("OOMKilled", False),
            is_restarting=state.get("Restarting", False),
            restarts=plain.get("RestartCount", 0),
            health=_health(state),
            health_failure=_health_failure(state, config),
            start_error=_quote(state.get("Error") or "", config),
            user=config.get("User", ""),
            runtime=host.get("Runtime", ""),
            network_mode=host.get("NetworkMode", ""),
            networks=networks_of(plain),
            aliases={name: tuple(map(str.lower, each.get("Aliases") or ())) for name, each in endpoints.items()},
            links=frozenset(_link_names(host, *endpoints.values())),
            link_local_addresses=tuple(_link_local_addresses(endpoints.values())),
            is_router=_forwards_packets(host.get("Sysctls", {})),
            exposed=_with_protocols(config.get("ExposedPorts", ())),
            bound=_with_protocols(port for port, addresses in ports.items() if addresses),
            published=tuple(_published_ports(ports)),
            published_ipv6=tuple(_published_ports(ports, only_ipv6=True)),
            endpoints=frozenset(each.get("EndpointID", "") for each in endpoints.values()),
            mounts={each["Destination"]: each.get("Source", "") for each in plain.get("Mounts") or ()},
            name_files={path: plain[key] for key, path in NAME_FILES.items() if plain.get(key)},
            volumes_from=tuple(host.get("VolumesFrom", ())),
            starts_at_boot=_set_fields(host.get("RestartPolicy")).get("Name", "no") != "no",
            stop_signal=config.get("StopSignal", "SIGTERM"),
            stop_timeout=math.inf if stop_timeout < 0 else stop_timeout,
        )

    @property
    def run(self) -> str:
        """The identity of one start. Each start has a new network namespace."""
        return f"{self.id} {self.started_at}"

    @property
    def created(self) -> int:
        """Seconds since the epoch."""
        return builds.epoch_seconds(self.created_at)

    @property
    def started(self) -> int:
        """Its last start in seconds since the epoch; 0 if there was none."""
        return builds.epoch_seconds(self.started_at)

    @property
    def finished(self) -> int:
        """Its last exit in seconds since the epoch; 0 if there was none."""
        return builds.epoch_seconds(self.finished_at)

    @property
    def stop_signal_number(self) -> str:
        """Its stop signal as the engine's events name it."""
        name = self.stop_signal.upper()
        return str(signal.Signals.__members__.get(f"SIG{name.removeprefix('SIG')}", name))

    @property
    def project(self) -> str:
        """Its Compose project, or ""."""
        return self.labels.get(COMPOSE_PROJECT, "")

    @property
    def sidecar_name(self) -> str:
        """The name of its sidecar in the kept logs, and of the container of a sidecar that has its own."""
        return f"{self.name}-sidecar"

    @property
    def is_one_off(self) -> bool:
        """Whether it runs another command than its service, for ``docker compose run`` or a hook."""
        return self.labels.get(COMPOSE_ONE_OFF, "").lower() == "true" or COMPOSE_HOOK in self.labels

    @property
    def has_ipv6(self) -> bool:
        """Whether one of its networks has IPv6."""
        return any(":" in each for each in self.addresses)

    @property
    def has_own_network(self) -> bool:
        """Whether it has interfaces that no other container and not the machine uses."""
        return self.network_mode.partition(":")[0] not in {"host", "none", "container"}

    @property
    def addresses(self) -> tuple[str, ...]:
        """Its addresses in all networks."""
        return tuple(address for each in self.networks.values() for address in each)

    @property
    def address(self) -> str:
        """Its first address, or ""."""
        return next(iter(self.addresses), "")


@attrs.frozen(kw_only=True)
class Bridge:
    """A network with the driver ``bridge``."""

    interface: str
    labels: Mapping[str, str]
    subnets: tuple[str, ...]
    outsiders: tuple[str, ...]
    """The addresses of the machine, and of the containers that get no sidecar from this agent."""
    outsider_names: frozenset[str] = frozenset()
    """The names of these containers, and of their services in Compose."""
    id: str = ""
    is_closed: bool = False
    """Whether Docker keeps its containers apart."""
    gateways: tuple[str, ...] = ()
    """The addresses of the machine."""

    @classmethod
    def of(cls, network: Summary, outsiders: Iterable[Summary]) -> Bridge:
        """Read an item of ``GET /networks``."""
        ranges = [each for each in (network.get("IPAM") or {}).get("Config") or () if each.get("Subnet")]
        # Docker names the address of the machine only sometimes, and 20.10 may add the length of the prefix.
        named = (
            each.get("Gateway") or str(next(iter(ip_network(each["Subnet"], strict=False).hosts()))) for each in ranges
        )
        gateways = tuple(each.partition("/")[0] for each in named)
        inside = [(each, addresses) for each in outsiders if (addresses := networks_of(each).get(network["Name"]))]
        others = (address for _, addresses in inside for address in addresses)
        names = (name for each, _ in inside for name in (name_of(each), each["Labels"].get(COMPOSE_SERVICE)))
        options = network.get("Options") or {}
        return cls(
            id=network["Id"],
            is_closed=is_closed_network(options),
            interface=options.get("com.docker.network.bridge.name") or f"br-{network['Id'][:12]}",
            labels=network.get("Labels") or {},
            subnets=tuple(each["Subnet"] for each in ranges),
            gateways=gateways,
            outsiders=(*gateways, *sorted(others)),
            outsider_names=frozenset(each.lower() for each in names if each),
        )


class ServicePort(NamedTuple):
    """A port of a container. Without a protocol, the sidecar detects it."""

    number: int
    protocol: str = ""

    @property
    def may_be_http(self) -> bool:
        """Whether the gateway may send requests to it."""
        return self.protocol in HTTP_PROTOCOLS if self.protocol else self.number not in NON_HTTP_PORTS


@attrs.frozen(kw_only=True)
class ContainerWorkload:
    """What the labels of a container ask for."""

    namespace: str
    service: str
    service_account: str
    labels: tuple[tuple[str, str], ...] = ()
    ports: tuple[ServicePort, ...] = ()
    finds_ports: bool = True
    """Whether the ports at which the application listens count, too."""
    sites: tuple[str, ...] = ()
    password: str = attrs.field(default="", repr=False)
    long_polls: str = ""
    """Empty if the label is invalid, because that is no reason to close the container."""
    excluded_inbound: tuple[int, ...] = ()
    excluded_outbound: tuple[int, ...] = ()
    udp_inbound: tuple[range, ...] = ()
    """The ports that are excluded only for UDP."""
    udp_outbound: tuple[range, ...] = ()
    has_own_proxy: bool = False

    @property
    def host(self) -> str:
        """The full name of its service."""
        return service_host(self.service, self.namespace)

    @property
    def qualified_name(self) -> str:
        """The name of its service for other projects."""
        return f"{self.service}.{self.namespace}"

    def protects(self, other: ContainerWorkload) -> bool:
        """Whether its password covers a part of a container's sites, which may be its own."""
        if not self.password:
            return False
        sites = [parse_site(each) for each in self.sites]
        password, hosts = parse_password(self.password, sites), {each.host for each in sites}
        return any(site.host in hosts and password.paths_at(site) for site in map(parse_site, other.sites))

    def with_listening(self, listening: Iterable[int]) -> tuple[ServicePort, ...]:
        """All ports of the service. The first one gets the requests of ``sites``.

        Many images expose no port, or another one than their settings use. But an exposed port stays first while no
        program listens at it, or the gateway could publish a private port during a start.
        """
        known = {each.number for each in self.ports} | {*self.excluded_inbound}
        found = set(filter(is_findable, listening)) - known
        more = map(ServicePort, sorted(found)) if self.finds_ports else ()
        ports = [*self.ports, *more]
        if self.sites and self.finds_ports:
            ports.sort(key=lambda each: each.number in NON_HTTP_PORTS)
        return tuple(ports[:MAX_CONTAINER_PORTS])


def _with_protocols(ports: Iterable[str]) -> tuple[str, ...]:
    """The engine keeps the ports as its client wrote them. Compose 2.26 writes ``8080`` and ``8000-8010/udp``."""
    found: set[str] = set()
    for each in ports:
        numbers, _, protocol = each.lower().partition("/")
        found.update(f"{number}/{protocol or 'tcp'}" for number in _parse_range(numbers))
    return tuple(sorted(found))


def _set_fields(plain: Mapping[str, Any] | None) -> dict[str, Any]:
    """Depending on its version, the engine omits an unset field, or sends null or an empty text."""
    return {name: value for name, value in (plain or {}).items() if value not in (None, "")}


def _running_pid(state: Mapping[str, Any]) -> int:
    return int(state["Pid"]) if state["Running"] and not state.get("Restarting") else 0


def _health(state: Mapping[str, Any]) -> str:
    return "paused" if state.get("Paused") else str(_set_fields(state.get("Health")).get("Status", ""))


def _health_failure(state: Mapping[str, Any], config: Mapping[str, Any]) -> str:
    checks = _set_fields(state.get("Health")).get("Log")
    if not checks or not (code := checks[-1].get("ExitCode")):
        return ""
    output = checks[-1].get("Output") or ""
    if output.endswith("...") and len(output.encode(errors="replace")) > MAX_HEALTH_OUTPUT_SIZE:
        # The error is usually in the lost part, and the last word may be the beginning of a secret.
        beginning = _masked_line(output, config).rpartition(" ")[0][:60]
        output = f"{beginning} ... (Docker has dropped the end of the output: make the check print only its error)"
    else:
        output = _quote(output, config)
    # With a negative code, the output is Docker's own: the command could not start, or took too long.
    return output if code < 0 else f"exit code {code}: {output or 'no output'}"


def _quote(output: str, config: Mapping[str, Any]) -> str:
    """Output from a container as one line without secrets. Programs print their error last, so the end stays."""
    if not output:
        return ""
    line = _masked_line(output, config)
    # The runtime wraps its reason in the names of all its layers.
    line = re.sub(r"^(failed to create|OCI runtime) .*?(starting|start) container process( caused)?: ", "", line)
    return line if len(line) <= MAX_QUOTE_LENGTH else f"{line[:60]} ... {line[65 - MAX_QUOTE_LENGTH :]}"


def _masked_line(output: str, config: Mapping[str, Any]) -> str:
    environment = dict(each.partition("=")[::2] for each in config.get("Env", ()))
    return mask_unprintable(" ".join(mask_output(output, environment).split()))


def _link_local_addresses(endpoints: Iterable[Mapping[str, Any]]) -> Iterator[str]:
    for endpoint in endpoints:
        yield from _set_fields(endpoint.get("IPAMConfig")).get("LinkLocalIPs", ())


def _forwards_packets(sysctls: Mapping[str, Any]) -> bool:
    return any(str(sysctls.get(each)) == "1" for each in FORWARDING_SETTINGS)


def _link_names(*settings: Summary) -> Iterator[str]:
    """A link is ``CONTAINER:NAME``, or ``/CONTAINER:/OWNER/NAME`` in the default bridge."""
    return (re.split("[:/]", link)[-1].lower() for each in settings for link in each.get("Links") or ())


def _published_ports(bindings: Mapping[str, Iterable[Summary] | None], *, only_ipv6: bool = False) -> Iterator[int]:
    for port, addresses in sorted(bindings.items()):
        hosts = (each.get("HostIp", "") for each in addresses or ())
        if any(not each.startswith(("127.", "::1")) for each in hosts if ":" in each or not only_ipv6):
            yield int(port.partition("/")[0])


def name_of(container: Summary) -> str:
    """The name of a listed container. Its links add longer names, and it has none during its removal."""
    names: list[str] = container.get("Names") or [container["Id"]]
    return min(names, key=lambda each: each.count("/")).removeprefix("/")


def networks_of(container: Summary) -> dict[str, tuple[str, ...]]:
    """The addresses of a container in each network, with IPv4 first."""
    networks = (container.get("NetworkSettings") or {}).get("Networks") or {}
    return {
        name: tuple(filter(None, (each.get("IPAddress"), each.get("GlobalIPv6Address"))))
        for name, each in sorted(networks.items())
    }


def dependencies_of(labels: Mapping[str, str]) -> dict[str, str]:
    """The services in a container's ``depends_on``, each with its condition."""
    return dict(re.findall(r"(?:^|,)([^:,]+):?([^:,]*)", labels.get(COMPOSE_DEPENDENCIES, "")))


def is_labelled(labels: Mapping[str, str]) -> bool:
    """Whether a container asks for a sidecar."""
    return labels.get(INJECT, "false").strip().lower() not in FALSE


def has_rollout_label(labels: Mapping[str, str]) -> bool:
    """Whether a container asks for a Rollout. An invalid value does."""
    return labels.get(ROLLOUT, "false").lower() not in {"false", "no", "off"}


def workload_of(container: Container) -> ContainerWorkload:
    """The workload of a labelled container.

    Raises:
        ConfigError: it cannot get a sidecar. The message has the reason and the fix.
    """
    labels, mode = container.labels, container.network_mode.partition(":")[0]
    if not container.has_own_network:
        raise ConfigError(f"it has no network of its own: remove network_mode {mode}, or the label {INJECT}")
    if container.user.partition(":")[0] == str(SIDECAR_USER):
        raise ConfigError(f"it runs as user {SIDECAR_USER}, like its sidecar: use another user")
    if any(each in container.runtime for each in SANDBOX_RUNTIMES):
        raise ConfigError(f"its runtime {container.runtime} bypasses a sidecar: remove it, or the label {INJECT}")
    namespace, service = _service_key(container)
    excluded, udp_inbound = _excluded_ports(labels, EXCLUDED_INBOUND)
    excluded_outbound, udp_outbound = _excluded_ports(labels, EXCLUDED_OUTBOUND)
    selectable = (each for each in labels.items() if _is_selectable(*each))
    serves = not container.is_one_off
    ports = labelled_ports(labels[PORTS]) if PORTS in labels else _exposed_ports(container.exposed)
    if taken := [each.number for each in ports if each.number in PROXY_PORTS]:
        raise ConfigError(f"its port {taken[0]} is reserved for the sidecar: use a port outside of 15000 to 15090")
    workload = ContainerWorkload(
        namespace=namespace,
        service=service,
        service_account=_name(labels, SERVICE_ACCOUNT, service),
        labels=tuple(sorted({*selectable, *_permissive_labels(labels)})),
        ports=tuple(each for each in ports if each.number not in excluded) if serves else (),
        finds_ports=serves and PORTS not in labels,
        sites=_sites(labels.get(HOST, "")) if serves else (),
        password=_password(labels),
        long_polls=",".join(long_poll_paths(labels.get(LONG_POLLS, ""))),
        excluded_inbound=excluded,
        excluded_outbound=excluded_outbound,
        udp_inbound=udp_inbound,
        udp_outbound=udp_outbound,
        has_own_proxy=labels.get(OWN_PROXY, "false").strip().lower() not in FALSE,
    )
    # This checks the limits. Without one of its labels, a container could escape from a policy.
    labels_at_most = {*workload.labels, BEHIND_PASSWORD} if workload.password else workload.labels
    Registration(labels=tuple(labels_at_most), sites=workload.sites, password=workload.password)
    return workload


def with_password_label(workload: ContainerWorkload, protecting: Iterable[ContainerWorkload]) -> ContainerWorkload:
    """The workload, whose sidecar refuses plaintext from other machines if one of these passwords covers it."""
    if not any(other.protects(workload) for other in protecting):
        return workload
    return attrs.evolve(workload, labels=tuple(sorted({*workload.labels, BEHIND_PASSWORD})))


def build_labels(container: Container, service: str, machine: str) -> dict[str, str]:
    """The labels by which a Rollout notices a new build."""
    return {
        builds.BUILD: builds.container_build(container.image, container.labels),
        builds.BUILD_TAG: builds.to_label_value(builds.image_tag(container.image_name)),
        builds.BUILD_OWNER: builds.to_label_value(container.labels.get(COMPOSE_SERVICE, service)),
        builds.BUILD_MACHINE: builds.to_label_value(machine),
        builds.BUILD_CREATED: str(container.created),
    }


def registered_labels(container: Container, workload: ContainerWorkload, machine: str) -> tuple[tuple[str, str], ...]:
    """The labels of a workload, and those of its build."""
    labels = dict(workload.labels) | build_labels(container, workload.service, machine)
    if container.is_one_off or len(labels) > MAX_LABELS:
        return workload.labels
    return tuple(sorted(labels.items()))


def stopped_service(container: Container) -> ContainerService:
    """The service of a container that cannot get a sidecar.

    Raises:
        ConfigError: it has no valid name.
    """
    sites = tuple(_items(container.labels.get(HOST, ""))[:MAX_SITES])
    return ContainerService(*_service_key(container), sites, is_running=False)


def service_host_of(container: Container) -> str:
    """The full name of a container's service, or else the one that it has without its labels; "" if both are invalid."""
    defaults = {name: value for name, value in container.labels.items() if name not in {SERVICE, NAMESPACE}}
    for labels in (container.labels, defaults):
        with suppress(ConfigError):
            namespace, service = _service_key(attrs.evolve(container, labels=labels))
            return service_host(service, namespace)
    return ""


def _service_key(container: Container) -> tuple[str, str]:
    service = _name(container.labels, SERVICE, container.labels.get(COMPOSE_SERVICE) or container.name)
    return _name(container.labels, NAMESPACE, container.project or "default"), service


def closed_ports(container: Container, workload: ContainerWorkload) -> tuple[str, ...]:
    """The published ports that are closed, because a sidecar handles only TCP. Many images expose unused ports."""
    excluded = {f"{port}/udp" for each in (workload.excluded_inbound, *workload.udp_inbound) for port in each}
    return tuple(each for each in container.bound if not each.endswith("/tcp") and each not in excluded)


def is_closed_network(options: Mapping[str, str]) -> bool:
    """Whether Docker keeps the containers of a bridge with these options apart."""
    return options.get(ICC_OPTION, "").lower() in {"false", "f", "0"}


def default_name(name: str) -> str:
    """The name in the mesh of a service, container or project."""
    return re.sub(r"[^a-z0-9]+", "-", name.lower()).strip("-")


def docker_names(
    caller: Container, neighbours: Iterable[tuple[Container, ContainerWorkload]], bridges: Iterable[Bridge]
) -> tuple[str, ...]:
    """The names of services that mean other containers for a caller, because of links, aliases or separate networks.

    ``neighbours``: the containers of the caller's namespace. ``bridges``: its networks.
    """
    services, reachable, names = set(), set(), set(caller.links)
    for container, workload in neighbours:
        services.add(workload.service)
        for network in container.networks.keys() & caller.networks.keys():
            reachable.add(workload.service)
            # The label for the service replaces the name that Compose gives.
            own_names = {workload.service, container.labels.get(COMPOSE_SERVICE)}
            names.update(set(container.aliases.get(network, ())) - own_names)
    names.update(name for each in bridges for name in each.outsider_names - reachable)
    return tuple(sorted(names & services))


def shadowed_names(
    caller: Container, members: Iterable[tuple[Container, ContainerWorkload]], bridges: Iterable[Bridge]
) -> set[str]:
    """The names with a dot that Docker knows in the networks of a caller. No service of another container gets them."""
    names = {*caller.links, *(name for each in bridges for name in each.outsider_names)}
    for container, workload in members:
        for network in container.networks.keys() & caller.networks.keys():
            names |= {container.name.lower(), *container.aliases.get(network, ())} - {workload.qualified_name}
    return {each for each in names if "." in each}


def _name(labels: Mapping[str, str], label: str, default: str) -> str:
    name = labels.get(label) or default_name(default)
    if not _DNS_LABEL.fullmatch(name):
        raise ConfigError(f"{name[:80]!r} is not a valid name: set {label} to at most 63 of a-z, 0-9 and '-'")
    return name


def _is_selectable(name: str, value: str) -> bool:
    """Whether a selector can name this label. Selectors have the syntax of Kubernetes."""
    is_setting = name in {INJECT, HOST, PASSWORD, LONG_POLLS, *PORT_LABELS}
    if is_setting or name.startswith((*IGNORED_LABELS, PERMISSIVE_PORTS)):
        return False
    try:
        Registration(labels=((name, value),))
    except ConfigError:
        return False
    return True


def _items(text: str) -> list[str]:
    return text.replace(",", " ").split()


def _is_port(text: str) -> bool:
    return re.fullmatch(r"[0-9]{1,5}", text) is not None and 0 < int(text) < 65536


def _port(text: str, label: str) -> int:
    if not _is_port(text):
        raise ConfigError(f"{label}: {text[:40]!r} is not a port: write numbers from 1 to 65535, with commas")
    return int(text)


def _parse_range(text: str) -> range:
    """The ports of ``80`` or ``8000-8010``; none if the text is invalid. The engine accepts numbers such as 0."""
    first, dash, last = text.partition("-")
    last = last if dash else first
    return range(int(first), int(last) + 1) if _is_port(first) and _is_port(last) else range(0)


def _port_range(text: str, label: str, max_size: float = MAX_RANGE_SIZE) -> range:
    if not (ports := _parse_range(text)):
        raise ConfigError(f"{label}: {text[:40]!r} is not a port: write numbers from 1 to 65535, as in 80,8000-8010")
    if len(ports) > max_size:
        raise ConfigError(f"{label}: the range {text} is too large: use at most {max_size} ports")
    return ports


def _excluded_ports(labels: Mapping[str, str], label: str) -> tuple[tuple[int, ...], tuple[range, ...]]:
    """The ports for TCP and UDP, and those only for UDP."""
    items = _items(labels.get(label, "").lower())
    both = {port for each in items if not each.endswith("/udp") for port in _port_range(each, label)}
    udp = (_port_range(each.removesuffix("/udp"), label, math.inf) for each in items if each.endswith("/udp"))
    return tuple(sorted(both)), tuple(udp)


def _permissive_labels(labels: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    if labels.get(PERMISSIVE_PORTS, "").strip() == "*":
        return iter((ALL_PERMISSIVE,))
    ranges = {_port_range(each, PERMISSIVE_PORTS) for each in _items(labels.get(PERMISSIVE_PORTS, ""))}
    if (count := sum(map(len, ranges))) > MAX_PERMISSIVE_PORTS:
        raise ConfigError(f"{PERMISSIVE_PORTS}: {count} ports are too many: use at most {MAX_PERMISSIVE_PORTS}")
    return map(permissive_label, ranges)


def labelled_ports(text: str) -> tuple[ServicePort, ...]:
    """The ports and protocols in the label for ports."""
    ports: dict[int, str] = {}
    for item in _items(text):
        number, _, protocol = item.lower().partition("/")
        if protocol not in {"", *PROTOCOLS}:
            raise ConfigError(f"{PORTS}: {protocol[:40]!r} is not a protocol: use one of {', '.join(PROTOCOLS)}")
        ports[_port(number, PORTS)] = protocol
    if len(ports) > MAX_CONTAINER_PORTS:
        raise ConfigError(f"{PORTS}: {len(ports)} ports are too many: use at most {MAX_CONTAINER_PORTS}")
    return tuple(ServicePort(number, protocol) for number, protocol in ports.items())


def _exposed_ports(exposed: Iterable[str]) -> tuple[ServicePort, ...]:
    numbers = (each.removesuffix("/tcp") for each in exposed)
    # The engine accepts numbers that are no ports, such as 0.
    return tuple(sorted(ServicePort(int(each)) for each in numbers if _is_port(each)))


def _sites(text: str) -> tuple[str, ...]:
    for each in _items(text):
        try:
            parse_site(each)
        except ConfigError as error:
            raise ConfigError(f"{HOST}: {error}") from error
    return tuple(_items(text))


def _password(labels: Mapping[str, str]) -> str:
    """An empty label is invalid, because Compose makes one from a missing variable."""
    if PASSWORD not in labels:
        return ""
    try:
        parse_password(labels[PASSWORD], map(parse_site, _sites(labels.get(HOST, ""))))
    except ConfigError as error:
        raise ConfigError(f"{PASSWORD}: {error}") from error
    return labels[PASSWORD]


def is_owner(project: str, agent_projects: Iterable[str], agent_project: str | None) -> bool:
    """Whether this agent serves the containers of a project, if several Compose projects have an agent.

    Args:
        project: The project of a container, or "".
        agent_projects: The projects with an agent. The first one also serves all other containers.
        agent_project: The project of this agent; None if it does not run in a container.
    """
    projects = list(agent_projects)
    if project in projects:
        return project == agent_project
    return agent_project is None or not projects or projects[0] == agent_project


def is_successor(labels: Mapping[str, str], container: Container) -> bool:
    """Whether Compose creates a container with these labels to replace a running one."""
    keys = (COMPOSE_PROJECT, COMPOSE_SERVICE, COMPOSE_NUMBER, COMPOSE_ONE_OFF)
    return COMPOSE_REPLACE in labels and all(labels.get(each) == container.labels.get(each) for each in keys)
