"""The admin, health and metrics servers of a proxy: their ports and their pages."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import ExitStack
from functools import partial

import attrs
import trio

from meshd.app.process import logs
from meshd.app.process.runtime import ProcessDependencies, listen
from meshd.app.proxy.parts import ProxyParts
from meshd.app.proxy.readiness import ProxyReadiness
from meshd.app.proxy.role import Role
from meshd.app.proxy.sources.abc import SnapshotSource
from meshd.app.settings import ListenAddress, ProxySettings
from meshd.errors import ConfigError
from meshd.net.abc import Listener
from meshd.net.address import Address, is_loopback, is_wildcard_host
from meshd.net.http.headers import Headers
from meshd.protocol.messages.admin import SCRAPE_QUERY
from meshd.protocol.messages.scraping import SECURE_MERGED_PORT, SECURE_PORT
from meshd.proxy.admin.server import (
    STATS,
    Action,
    Admin,
    Audience,
    Page,
    PageServer,
    Query,
    allowed_hosts,
    health_server,
    json_page,
    metrics_page,
    metrics_server,
    ready_page,
)

ENVOY_PAGES = ("/stats", "/server_info", "/secrets")
"""The pages that scripts for Istio read from Envoy."""

RELAYED_SCRAPE_TIMEOUT = (b"x-prometheus-scrape-timeout-seconds", b"1.5")
"""The control plane waits for 2 s, and the proxy's metrics must arrive even if the application does not respond."""

AdminPorts = Mapping[str, Listener]
"""The bound ports, by the name of their flag or variable."""


def bind_admin_ports(settings: ProxySettings, deps: ProcessDependencies, role: Role, cleanup: ExitStack) -> AdminPorts:
    """Bind the ports of all servers that are switched on. ``cleanup`` closes them.

    Raises:
        StartError: a requested address is not available.
    """
    wanted = {
        "admin": settings.admin,
        "health": settings.health,
        "stats": settings.stats,
        "istio-agent": role.istio_agent_addresses.local,
        "istio-metrics": role.istio_agent_addresses.public,
        SECURE_PORT: _on_all_interfaces(settings.scraping.secure_port),
        SECURE_MERGED_PORT: _on_all_interfaces(settings.scraping.secure_merged_port),
    }
    ports = {}
    for flag, address in wanted.items():
        listener = listen(deps, address, flag)
        if listener is not None:
            cleanup.callback(listener.close)
            ports[flag] = listener
    return ports


def _on_all_interfaces(port: int) -> ListenAddress:
    return ListenAddress(Address("", port), explicit=True) if port else ListenAddress(None)


def _find_open_host(stats: ListenAddress, flag: str) -> str | None:
    """``Audience.open_host`` for the server of a flag.

    The health port has the metrics too, and ``--stats`` with a private address must not open it at a public one.
    """
    if not stats.explicit or stats.address is None:
        return None
    return "" if flag == "stats" else stats.address.host


def find_metrics_address(settings: ProxySettings, ports: AdminPorts, role: Role) -> str:
    """The address that Prometheus should read, or ""."""
    listener = ports.get("stats")
    if role.merges_metrics:
        listener = ports.get("health", listener)
    if listener is None:
        return ""
    address = listener.address
    if settings.scraping.localhost_only and not is_loopback(address.host):
        return f"127.0.0.1:{address.port}" if is_wildcard_host(address.host) else ""
    return str(address)


class AdminServers:
    """Serves the pages at the ports of ``bind_admin_ports``."""

    def __init__(
        self,
        settings: ProxySettings,
        ports: AdminPorts,
        role: Role,
        parts: ProxyParts,
        *,
        source: SnapshotSource,
        readiness: ProxyReadiness,
    ) -> None:
        self.addresses = {flag: str(listener.address) for flag, listener in ports.items()}
        self.quit_requested = trio.Event()
        """Set by the page ``/quitquitquit``."""
        self._settings = settings
        self._ports = ports
        self._parts = parts
        self._source = source
        self._readiness = readiness
        self._started_at = trio.current_time()
        self._servers = self._create_servers(role)

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled."""
        # A server limits each bug to one connection.
        async with trio.open_nursery() as servers_nursery:
            for flag, listener in self._ports.items():
                await servers_nursery.start(self._servers[flag].serve, listener)
            task_status.started()

    async def fetch_page(self, path: str, query: str) -> Iterable[bytes]:
        """An admin page for the control plane. This also works if the admin port is switched off.

        Raises:
            ConfigError: the page reports an error.
        """
        if query == SCRAPE_QUERY:
            page = await self._all_metrics.page({}, Headers.of([RELAYED_SCRAPE_TIMEOUT]))
        else:
            page = await self._servers["admin"].page(path, query)
        if page.status != 200:
            raise ConfigError(b"".join(page.pieces).decode(errors="replace").strip())
        return page.pieces

    def _create_servers(self, role: Role) -> dict[str, PageServer]:
        settings = self._settings
        deps = self._parts.deps
        engine = self._parts.engine
        identity = self._parts.credentials.identity
        unready_reason = self._readiness.unready_reason
        admin = Admin(
            engine,
            identity,
            deps.wall_clock,
            self.quit_requested.set,
            self._set_level,
            unready_reason,
            settings.logging.level,
        )
        traffic_pages = self._traffic_pages()
        own_metrics = traffic_pages.get(STATS, Action(lambda _query: metrics_page(engine.deps.registry)))
        role_pages = role.create_pages(self._parts, own_metrics, {port.address.port for port in self._ports.values()})
        all_metrics = self._all_metrics = role_pages.health.get(STATS, own_metrics)
        admin_pages = {**traffic_pages, **role_pages.admin, **self._source.pages(), "/status": Action(self._status)}
        with_application = Action(lambda _query: ready_page(unready_reason() or role.application_unready_reason()))
        health_pages = {**role_pages.health, "/healthz/application": with_application}
        admin_names = allowed_hosts(settings.admin.address, deps.hostname, deps.port_access)
        servers = {
            "admin": admin.server(deps.timers, names=admin_names, overrides=admin_pages),
            "health": health_server(
                unready_reason, deps.timers, more=health_pages, withheld=self._readiness.withheld_reason
            ),
            "stats": metrics_server(engine.deps.registry, deps.timers, overrides=traffic_pages),
            **self._create_agent_servers(role, admin, all_metrics),
        }
        for flag, server in servers.items():
            open_host = _find_open_host(settings.stats, flag)
            server.audience = Audience(deps.port_access, open_host, settings.scraping.localhost_only)
        if settings.scraping.secure_port or settings.scraping.secure_merged_port:
            from meshd.app.proxy.scraping import secure_servers

            servers |= secure_servers(engine, identity, own_metrics, all_metrics)
        return servers

    def _create_agent_servers(self, role: Role, admin: Admin, metrics: Action) -> dict[str, PageServer]:
        """The servers at the port of Istio's agent. The one for other machines has no page that changes something."""
        deps = self._parts.deps
        pages = {} if self._settings.stats.address is None else {STATS: metrics, "/metrics": metrics}
        local_pages = {**pages, "/quitquitquit": Action(admin.quitquitquit, changes=True)}
        local_names = allowed_hosts(role.istio_agent_addresses.local.address, deps.hostname, deps.port_access)
        return {
            "istio-agent": health_server(admin.ready, deps.timers, more=local_pages, names=local_names),
            "istio-metrics": health_server(admin.ready, deps.timers, more=pages),
        }

    def _traffic_pages(self) -> dict[str, Action]:
        """The admin pages that depend on the data plane."""
        data_plane = self._parts.data_plane
        of_data_plane = data_plane.pages()
        pages = {path: Action(partial(self._envoy_page, path, of_data_plane)) for path in ENVOY_PAGES}
        if problem := data_plane.recording_problem:
            pages["/requests"] = Action(lambda _query: json_page({"recorded": 0, "requests": [], "problem": problem}))
        if self._settings.envoy:
            # A real Envoy serves its own pages.
            return pages | of_data_plane
        return of_data_plane | pages

    async def _envoy_page(self, path: str, of_data_plane: Mapping[str, Action], query: Query) -> Page:
        from meshd.app.proxy.envoy_pages import EnvoyPages

        pages = EnvoyPages(
            self._parts.engine,
            self._parts.credentials,
            of_data_plane,
            uptime=int(trio.current_time() - self._started_at),
            workers=self._parts.data_plane.count,
            is_ready=not self._readiness.unready_reason(),
            servers=self.addresses,
        )
        return await pages.page(path, query)

    def _set_level(self, level: str) -> None:
        if self._settings.envoy and "," in level:
            raise ConfigError("with --envoy, only one level for all loggers can be set")
        logs.set_level(level)
        self._parts.data_plane.set_level(level)

    async def _status(self, _query: Query) -> Page:
        """The page for `meshd check`."""
        await self._parts.certificates.refresh()
        agent = self._source.agent_status()
        identity = self._parts.credentials.identity.current
        fields = {
            "uptime": trio.current_time() - self._started_at,
            "was_ready": self._parts.status.instance.was_ready,
            "agent": attrs.asdict(agent) if agent is not None else None,
            "certificates": self._parts.certificates.to_json(),
            "identity": identity.spiffe_id if identity is not None else "",
            "roots": identity.bundle_pem if identity is not None else "",
        }
        return json_page(fields)
