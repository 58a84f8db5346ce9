"""Reads the output of ``docker compose config``. Pure.

Compose 1 prints short forms, such as ``127.0.0.1:53:53/udp``, and later versions print long ones.
The input contains passwords, so an error names a field and never quotes its value.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

import attrs

from meshd.config.yaml.parser import DEFAULT_LIMITS, parse
from meshd.errors import ConfigError
from meshd.text import printable

USAGE: Final = "run `docker compose config | meshd compose`, and give `docker run` the flag -i"
_PORT_RANGE: Final = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?(?:/(tcp|udp|sctp))?")
_FORWARDING_SYSCTL: Final = re.compile(r"net\.ipv[46]\.(?:ip_forward|conf\.[^.]+\.(?:forwarding|src_valid_mark))")
_TUN_DEVICE: Final = re.compile(r"/dev/net(?:/tun|/?$)|c 10:200 ")
"""As a device, a volume or a cgroup rule."""
_VPN_PORTS: Final = (500, 1194, 1701, 4500, 9993, 41641, 51820)
"""The UDP ports of IPsec, OpenVPN, L2TP, ZeroTier, Tailscale and WireGuard."""
_VPN_SETTING: Final = re.compile(r"(?im)vpn|wireguard|tailscale|zerotier|netbird|ipsec|^(?:WG|TS|NB)_")
"""In the name of a variable, a mounted path or the command."""


class PortRange(NamedTuple):
    """Ports of a container, with both ends."""

    first: int
    last: int
    protocol: str = ""

    def __str__(self) -> str:
        numbers = str(self.first) if self.first == self.last else f"{self.first}-{self.last}"
        return f"{numbers}/{self.protocol}" if self.protocol else numbers


@attrs.frozen(kw_only=True)
class Service:
    """What the override file depends on."""

    name: str
    labels: Mapping[str, str]
    runtime: str
    network_mode: str
    networks: frozenset[str]
    container_name: str
    hosts: frozenset[str]
    """Its names and fixed addresses, in lower case."""
    published: tuple[PortRange, ...]
    exposed: tuple[PortRange, ...]
    name_servers: tuple[str, ...]
    dependencies: tuple[str, ...]
    environment: Mapping[str, str] = attrs.field(repr=False)
    command: str = attrs.field(repr=False)
    """With its entrypoint."""
    may_route: bool
    """Whether it is allowed to change its routes."""
    routing_sign: str
    """The setting that shows that it forwards packets, as a VPN does; "" if there is none."""
    has_provider: bool
    """Whether another program runs it, without a container."""


@attrs.frozen(kw_only=True)
class Network:
    """An entry of ``networks``."""

    is_external: bool = False
    driver: str = "bridge"
    options: Mapping[str, str] = attrs.field(factory=dict)
    labels: Mapping[str, str] = attrs.field(factory=dict)


@attrs.frozen(kw_only=True)
class Project:
    """The services are sorted by name."""

    services: Mapping[str, Service]
    networks: Mapping[str, Network]
    version: str = ""
    """The version of the file format. Compose before 1.27 requires the same one in all files."""


def read_project(source: bytes) -> Project:
    """Read YAML or JSON.

    Raises:
        ConfigError: it is not the configuration of a project.
    """
    result = parse(source)
    if len(source) > DEFAULT_LIMITS.max_bytes:
        raise ConfigError(result.problems[0].message)
    if result.problems:
        raise ConfigError(f"line {result.problems[0].line} is not valid YAML or JSON: {USAGE}")
    plain = result.trees[0].value if len(result.trees) == 1 else None
    if not isinstance(plain, dict) or not plain.get("services"):
        raise ConfigError(f"expected one Compose project with services: {USAGE}")
    services, networks = (_mapping(plain.get(each), each) for each in ("services", "networks"))
    version = str(plain.get("version"))
    return Project(
        services={name: _read_service(name, services[name]) for name in sorted(services)},
        networks={name: _read_network(each, f"networks.{name}") for name, each in networks.items()},
        version=version if re.fullmatch(r"[23](\.[0-9]{1,2})?", version) else "",
    )


def _read_service(name: str, value: object) -> Service:
    path = f"services.{name}"
    plain = _mapping(value, path)

    def items(field: str) -> list[Any]:
        return _items(plain.get(field))

    def pairs(field: str) -> dict[str, str]:
        return _pairs(plain.get(field))

    mode = _text(plain.get("network_mode"))
    networks = plain.get("networks")
    hosts = {name, _text(plain.get("container_name")), _text(plain.get("hostname"))}
    for each in networks.values() if isinstance(networks, dict) else ():
        attachment = _mapping(each, f"{path}.networks")
        hosts.update(map(_text, (*_items(attachment.get("aliases")), attachment.get("ipv4_address"))))
        hosts.add(_text(attachment.get("ipv6_address")))
    published = tuple(_container_ports(items("ports"), f"{path}.ports"))
    exposed = tuple(_container_ports(items("expose"), f"{path}.expose"))
    may_route = plain.get("privileged") is True or not _capabilities(plain).isdisjoint({"NET_ADMIN", "ALL"})
    return Service(
        name=name,
        labels=pairs("labels"),
        runtime=_text(plain.get("runtime")),
        network_mode=mode,
        networks=frozenset(() if mode else map(_text, items("networks") or ["default"])),
        container_name=_text(plain.get("container_name")),
        hosts=frozenset(each.lower() for each in hosts if each),
        published=published,
        exposed=exposed,
        name_servers=tuple(map(_text, items("dns"))),
        dependencies=tuple(_text(each).partition(":")[0] for each in (*items("depends_on"), *items("links"))),
        environment=pairs("environment"),
        command=" ".join(map(_text, (*items("entrypoint"), *items("command")))),
        may_route=may_route,
        routing_sign=_routing_sign(plain, (*published, *exposed), may_route=may_route),
        has_provider="provider" in plain,
    )


def _capabilities(plain: Mapping[str, Any]) -> set[str]:
    return {_text(each).upper().removeprefix("CAP_") for each in _items(plain.get("cap_add"))}


def _routing_sign(plain: Mapping[str, Any], ports: Iterable[PortRange], *, may_route: bool) -> str:
    paths = [*_container_paths(plain.get("devices")), *_container_paths(plain.get("volumes"))]
    if any(_TUN_DEVICE.match(_text(each)) for each in (*paths, *_items(plain.get("device_cgroup_rules")))):
        return "the device /dev/net/tun"
    if any(value == "1" and _FORWARDING_SYSCTL.fullmatch(name) for name, value in _pairs(plain.get("sysctls")).items()):
        return "a forwarding sysctl"
    # Some images create the device themselves. The permission alone proves nothing, because DHCP servers have it, too.
    if not may_route:
        return ""
    if "SYS_MODULE" in _capabilities(plain) or any(each.rstrip("/").endswith("/lib/modules") for each in paths):
        return "NET_ADMIN and kernel modules"
    if has_udp_port(ports, _VPN_PORTS):
        return "NET_ADMIN and the UDP port of a VPN"
    command = (*_items(plain.get("entrypoint")), *_items(plain.get("command")))
    settings = "\n".join(map(_text, (*_pairs(plain.get("environment")), *paths, *command)))
    return "NET_ADMIN and the settings of a VPN" if _VPN_SETTING.search(settings) else ""


def _container_paths(mounts: object) -> Iterator[str]:
    """The paths of devices or volumes inside the container."""
    for each in _items(mounts):
        if isinstance(each, dict):
            yield _text(each.get("target") or each.get("source"))
        else:
            source, _, rest = _text(each).partition(":")
            # A device can have permissions without a target, as in /dev/net/tun:rwm.
            yield rest.partition(":")[0] if rest.startswith("/") else source


def has_udp_port(ports: Iterable[PortRange], numbers: Sequence[int]) -> bool:
    """Whether the ranges include one of these UDP ports."""
    return any(each.protocol == "udp" and each.first <= number <= each.last for each in ports for number in numbers)


def _read_network(value: object, path: str) -> Network:
    plain = _mapping(value, path)
    return Network(
        is_external=bool(plain.get("external")),
        driver=_text(plain.get("driver")) or "bridge",
        options=_pairs(plain.get("driver_opts")),
        labels=_pairs(plain.get("labels")),
    )


def _mapping(value: object, path: str) -> Mapping[str, Any]:
    if value is not None and not isinstance(value, dict):
        raise ConfigError(f"expected a mapping: {USAGE}", path=printable(path))
    return value or {}


def _items(value: object) -> list[Any]:
    """The items of a list, the keys of a mapping, or a single value."""
    if isinstance(value, (list, dict)):
        return list(value)
    return [] if value is None else [value]


def _pairs(value: object) -> dict[str, str]:
    """A mapping, or a list of ``NAME=VALUE``."""
    if isinstance(value, dict):
        return {name: _text(each) for name, each in value.items()}
    return {name: text for name, _, text in (_text(each).partition("=") for each in _items(value))}


def _text(value: object) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    return "" if value is None else str(value)


def _container_ports(items: Iterable[object], path: str) -> Iterator[PortRange]:
    for each in items:
        text = f"{each.get('target')}/{each.get('protocol') or 'tcp'}" if isinstance(each, dict) else _text(each)
        ports = parse_ports(text.rpartition(":")[2], path)
        yield ports._replace(protocol=ports.protocol or "tcp")


def parse_ports(text: str, path: str) -> PortRange:
    """Read ``80`` or ``5000-5010/udp``.

    Raises:
        ConfigError: it is no port or range.
    """
    found = _PORT_RANGE.fullmatch(text.lower())
    if found is None or not 0 < int(found[1]) <= int(found[2] or found[1]) < 65536:
        raise ConfigError("expected ports from 1 to 65535, without variables", path=printable(path))
    return PortRange(int(found[1]), int(found[2] or found[1]), found[3] or "")


def join_ranges(ranges: Iterable[PortRange]) -> list[PortRange]:
    """The same ports in as few ranges as possible. Compose prints each port of a published range."""
    joined: list[PortRange] = []
    for each in sorted(ranges, key=lambda each: (each.protocol, each.first)):
        if joined and joined[-1].protocol == each.protocol and each.first <= joined[-1].last + 1:
            joined[-1] = joined[-1]._replace(last=max(each.last, joined[-1].last))
        else:
            joined.append(each)
    return sorted(joined)
