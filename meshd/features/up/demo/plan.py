"""The settings of the demo, its processes with their ports and command lines, and their metrics addresses for Prometheus. Pure."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from pathlib import Path

import attrs

from meshd.app import settings
from meshd.app.settings import ListenAddress, Logging, SidecarSettings
from meshd.internals.switch import without_settings
from meshd.net.address import Address

Command = tuple[str, ...]
HOST = "127.0.0.1"
CERTIFICATE_TTL = "24h"
TOUR_CERTIFICATE_TTL = "40s"
"""The lifetime of certificates with ``--check``.

It is short, so that a tour of one minute sees a renewal, after half of it.
"""
PROMETHEUS_FILE = "prometheus.json"
LOGS = "logs"
RESTART_DELAY = 1.0
"""Seconds between a crash and a new start."""
MIN_UPTIME = 3.0
"""Seconds. A process that ends earlier has not really started."""
TOUR_VICTIM = "reviews-v2.sidecar"
"""The tour kills this sidecar, so there it has a process of its own."""
_LOADER = "meshd.app.process.launcher"

VERSIONS: tuple[tuple[str, str], ...] = (
    ("productpage", "v1"),
    ("details", "v1"),
    ("details", "v2"),
    ("reviews", "v1"),
    ("reviews", "v2"),
    ("reviews", "v3"),
    ("ratings", "v1"),
)
PORTS_NEEDED = 4 * len(VERSIONS) + 3


@attrs.frozen(kw_only=True)
class DemoSettings:
    """``directory`` None means a new temporary one, which is removed at the end unless ``keep`` is set."""

    directory: Path | None = None
    port: ListenAddress = ListenAddress(Address("127.0.0.1", 8080))
    keep: bool = False
    check: bool = False
    visits: float = 180.0
    """Seconds for which the demo loads the page every second, so that there is traffic to see."""


@attrs.frozen
class Workload:
    """One version of one service, with the ports of its application and its sidecar."""

    service: str
    version: str
    app: int
    inbound: int
    outbound: int
    admin: int

    @property
    def name(self) -> str:
        """``reviews-v2``."""
        return f"{self.service}-{self.version}"

    @property
    def sidecar_name(self) -> str:
        """``reviews-v2.sidecar``."""
        return f"{self.name}.sidecar"

    @property
    def account(self) -> str:
        """The service account, with the name from the sample."""
        return f"bookinfo-{self.service}"


@attrs.frozen
class Member:
    """One process. ``needs_control``: it needs a running control plane when it starts."""

    name: str
    command: Command
    needs_control: bool = False
    reports: bool = False
    """Whether its standard output is for the user."""


@attrs.frozen
class Plan:
    """The whole demo. All addresses are on loopback."""

    directory: Path
    gateway: Address
    gateway_admin: int
    control: int
    console: int
    workloads: tuple[Workload, ...]
    is_tour: bool = False

    @property
    def store(self) -> Path:
        """The directory with the mesh's configuration."""
        return self.directory / "store"

    @property
    def examples(self) -> Path:
        """The directory with example files, which the user can copy into the store."""
        return self.directory / "try"

    @property
    def logs(self) -> Path:
        """The directory with a log file for each process and sidecar."""
        return self.directory / LOGS

    @property
    def runtime(self) -> Path:
        """The runtime directory with the control plane's descriptor."""
        return self.directory / "run"

    @property
    def url(self) -> str:
        """The URL of the page."""
        return f"http://{self.gateway}/productpage"

    @property
    def admins(self) -> dict[str, Address]:
        """The address of every proxy's admin interface, by its name."""
        addresses = {each.sidecar_name: Address(HOST, each.admin) for each in self.workloads}
        return addresses | {"gateway": Address(HOST, self.gateway_admin)}

    def workload(self, name: str) -> Workload:
        """A workload by its name, as in ``reviews-v2``."""
        return next(each for each in self.workloads if each.name == name)

    def members(self) -> tuple[Member, ...]:
        """All processes, in the order of their start."""
        apps = tuple(_app_member(each) for each in self.workloads)
        separate = [each for each in self.workloads if self.is_tour and each.sidecar_name == TOUR_VICTIM]
        sidecars = [self._sidecars("sidecars", [each for each in self.workloads if each not in separate])]
        if separate:
            sidecars.append(self._sidecars(TOUR_VICTIM, separate))
        return (self._control(), *apps, *sidecars, self._gateway())

    def _control(self) -> Member:
        command: Command = ("meshd", "control", "--store", str(self.store))
        command += ("--state", str(self.directory / "state" / "control"))
        command += ("--listen", f"{HOST}:{self.control}", "--console", f"{HOST}:{self.console}")
        ttl = TOUR_CERTIFICATE_TTL if self.is_tour else CERTIFICATE_TTL
        return Member("control", (*command, "--certificate-ttl", ttl))

    def _gateway(self) -> Member:
        command: Command = ("meshd", "gateway", "--port", f"8080={self.gateway}")
        command += ("--admin", f"{HOST}:{self.gateway_admin}", "--health", "off", "--stats", "off")
        return Member("gateway", (*command, "--state", str(self.directory / "state" / "gateway")), needs_control=True)

    def _sidecars(self, name: str, workloads: Iterable[Workload]) -> Member:
        fields = json.dumps([attrs.astuple(workload) for workload in workloads])
        command = (_LOADER, "meshd.features.up.demo.sidecars", str(self.directory), fields)
        return Member(name, command, needs_control=True, reports=True)


def sidecar_settings(workload: Workload, directory: Path) -> SidecarSettings:
    """The settings of a workload's sidecar in the demo with this directory."""

    def listen_at(port: int) -> ListenAddress:
        return ListenAddress(Address(HOST, port), explicit=True)

    off = ListenAddress(None, explicit=True)
    return SidecarSettings(
        workload=settings.Workload("default", workload.account, workload.service, (("version", workload.version),)),
        upstream=Address(HOST, workload.app),
        inbound=listen_at(workload.inbound),
        outbound=listen_at(workload.outbound),
        admin=listen_at(workload.admin),
        health=off,
        stats=off,
        state=directory / "state" / workload.name,
        logging=Logging(access_log=str(directory / LOGS / f"{workload.sidecar_name}.log")),
    )


def _app_member(workload: Workload) -> Member:
    modules = (_LOADER, "meshd.features.up.demo.service")
    command = (*modules, workload.service, "--version", workload.version)
    addresses = ("--listen", f"{HOST}:{workload.app}", "--mesh", f"{HOST}:{workload.outbound}")
    return Member(workload.name, command + addresses)


def make_plan(directory: Path, gateway: Address, ports: Iterable[int], *, is_tour: bool) -> Plan:
    """A plan with ``PORTS_NEEDED`` free ports."""
    free = iter(ports)
    workloads = tuple(
        Workload(service, version, app=next(free), inbound=next(free), outbound=next(free), admin=next(free))
        for service, version in VERSIONS
    )
    return Plan(
        directory=directory,
        gateway=gateway,
        gateway_admin=next(free),
        control=next(free),
        console=next(free),
        workloads=workloads,
        is_tour=is_tour,
    )


def environment(plan: Plan, inherited: Mapping[str, str]) -> dict[str, str]:
    """The processes' environment, without the user's own settings for meshd."""
    return without_settings(inherited) | {"MESHD_RUNTIME_DIR": str(plan.runtime), "PYTHONUNBUFFERED": "1"}


def prometheus_targets_json(plan: Plan) -> str:
    """All proxies with their names.

    The file also has the path, so that a scrape configuration needs only the file.
    """
    return json.dumps(
        [
            {"targets": [str(address)], "labels": {"__metrics_path__": "/stats/prometheus", "proxy": name}}
            for name, address in plan.admins.items()
        ],
        indent=2,
    )
