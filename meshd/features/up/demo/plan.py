"""The settings of the demo, its processes with their ports and command lines, and their metrics addresses for Prometheus. Pure."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from pathlib import Path

import attrs

from meshd.app.settings import ListenAddress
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
    def account(self) -> str:
        """The service account, with the name from the sample."""
        return f"bookinfo-{self.service}"


@attrs.frozen
class Member:
    """One process. ``needs_control``: it needs a running control plane when it starts."""

    name: str
    command: Command
    needs_control: bool = False


@attrs.frozen
class Plan:
    """The whole demo. All addresses are on loopback."""

    directory: Path
    gateway: Address
    gateway_admin: int
    control: int
    console: int
    workloads: tuple[Workload, ...]
    certificate_ttl: str = CERTIFICATE_TTL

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
        """The directory with a log file for each process."""
        return self.directory / "logs"

    @property
    def runtime(self) -> Path:
        """The runtime directory with the control plane's descriptor."""
        return self.directory / "run"

    @property
    def url(self) -> str:
        """The URL of the page."""
        return f"http://{self.gateway}/productpage"

    @property
    def console_url(self) -> str:
        """The URL of the console, which begins with a map of the mesh."""
        return f"http://{Address(HOST, self.console)}/"

    @property
    def admins(self) -> dict[str, Address]:
        """The address of every proxy's admin interface, by process name."""
        addresses = {f"{each.name}.sidecar": Address(HOST, each.admin) for each in self.workloads}
        return addresses | {"gateway": Address(HOST, self.gateway_admin)}

    def workload(self, name: str) -> Workload:
        """A workload by its name, as in ``reviews-v2``."""
        return next(each for each in self.workloads if each.name == name)

    def members(self) -> tuple[Member, ...]:
        """All processes, in the order of their start."""
        apps = tuple(_app_member(each) for each in self.workloads)
        sidecars = tuple(self._sidecar(each) for each in self.workloads)
        return (self._control(), *apps, *sidecars, self._gateway())

    def _control(self) -> Member:
        command: Command = ("meshd", "control", "--store", str(self.store))
        command += ("--state", str(self.directory / "state" / "control"))
        command += ("--listen", f"{HOST}:{self.control}", "--console", f"{HOST}:{self.console}")
        return Member("control", (*command, "--certificate-ttl", self.certificate_ttl))

    def _gateway(self) -> Member:
        command = ("meshd", "gateway", "--port", f"8080={self.gateway}")
        return Member("gateway", command + self._proxy("gateway", self.gateway_admin), needs_control=True)

    def _sidecar(self, workload: Workload) -> Member:
        command: Command = ("meshd", "sidecar", "--upstream", f"{HOST}:{workload.app}")
        command += ("--service", workload.service, "--version", workload.version)
        command += ("--service-account", workload.account)
        command += ("--inbound", f"{HOST}:{workload.inbound}", "--outbound", f"{HOST}:{workload.outbound}")
        return Member(
            f"{workload.name}.sidecar", command + self._proxy(workload.name, workload.admin), needs_control=True
        )

    def _proxy(self, name: str, admin: int) -> Command:
        state = self.directory / "state" / name
        return ("--admin", f"{HOST}:{admin}", "--health", "off", "--stats", "off", "--state", str(state))


def _app_member(workload: Workload) -> Member:
    modules = ("meshd.app.process.launcher", "meshd.features.up.demo.service")
    command = (*modules, workload.service, "--version", workload.version)
    addresses = ("--listen", f"{HOST}:{workload.app}", "--mesh", f"{HOST}:{workload.outbound}")
    return Member(workload.name, command + addresses)


def make_plan(directory: Path, gateway: Address, ports: Iterable[int], *, certificate_ttl: str) -> Plan:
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
        certificate_ttl=certificate_ttl,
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
