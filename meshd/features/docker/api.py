"""The API for node agents that watch a Docker engine: join tokens for the proxies of containers, and their reports.

The labels of a container choose its identity. So such a machine can get every identity of a workload, and the operator
must allow this for it.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Iterator

import attrs
import trio

from meshd.certs.spiffe.id import SpiffeId
from meshd.control.api.proxy.identities import matches_node
from meshd.control.api.requests import Refusal, Request, Response, Routes, uncached_response
from meshd.control.audit import AuditLog
from meshd.control.ca.attestation import PRUNE_INTERVAL
from meshd.control.ca.authority import Authority
from meshd.control.ca.bans import Bans
from meshd.control.ca.site_permits import SITES_DIRECTORY, SitePermits
from meshd.control.ca.tokens import TokenStore
from meshd.control.health.lines import as_unknown, report
from meshd.control.instances.containers import Container
from meshd.control.sources.sidecars.claim_files import ClaimFiles
from meshd.control.state.names import BANS_DIRECTORY
from meshd.errors import IdentityError, MeshdError
from meshd.features.docker.instances import container_id, loopback_reason, read_container
from meshd.features.docker.routes import PublishedRoutes
from meshd.net.token_bucket import Buckets, Rate
from meshd.protocol.messages.docker import (
    MAX_REPORT_SIZE,
    REPORT_INTERVAL,
    REPORT_PATH,
    ROUTES_PATH,
    ContainerCondition,
    ContainerService,
    ContainerStatus,
    EngineReport,
    ProxyTokenRequest,
    problem_lines,
)
from meshd.protocol.messages.health import ERROR, OK, PROXIES, WARNING, Line
from meshd.protocol.messages.node import JoinToken
from meshd.protocol.messages.operator import WaitingProxy
from meshd.protocol.messages.proxy import CONTROL_PATH, GoneContainer, read, write
from meshd.text import format_count, mask_unprintable
from meshd.units import MINUTES

log = logging.getLogger(__name__)

TOKEN_TTL = 5 * MINUTES
"""A busy engine may need minutes to start many containers."""
TOKEN_RATE = Rate(5.0, 1000.0)
"""By machine. After a reboot, all its containers need a token."""
REPORT_TTL = 3 * REPORT_INTERVAL


@attrs.define(eq=False)
class DockerApi:
    """The handlers for these agents. Their reports are the ``Containers`` of the inventory."""

    authority: Authority
    tokens: TokenStore
    audit: AuditLog
    machine_of: Callable[[Request], str]
    """Returns the machine that sent a request, or raises ``Refusal``."""
    allowed: tuple[str, ...]
    """The patterns of ``--docker-nodes``."""
    on_containers: Callable[[str, tuple[str, ...]], None]
    """Gets all containers of a machine that should have a proxy."""
    claims: ClaimFiles | None
    gateway_routes: PublishedRoutes
    _reports: dict[str, tuple[float, EngineReport]] = attrs.field(factory=dict, init=False)
    _rates: Buckets = attrs.field(factory=lambda: Buckets(TOKEN_RATE), init=False)
    _pruned_at: float = attrs.field(default=-math.inf, init=False)

    container_id = staticmethod(container_id)
    read_container = staticmethod(read_container)

    @property
    def routes(self) -> Routes:
        return {
            (b"POST", "/v1/node/proxy-tokens"): self.create_token,
            (b"PUT", REPORT_PATH): self.put_report,
            (b"GET", ROUTES_PATH): self.get_routes,
        }

    def _is_allowed(self, node: str) -> bool:
        return any(matches_node(pattern, node) for pattern in self.allowed)

    def _check_allowed(self, node: str) -> None:
        if not self._is_allowed(node):
            hint = f"start the control plane with --docker-nodes {node}"
            raise Refusal(403, "no_docker_node", f"the containers of {node} may not join this mesh", hint=hint)

    async def create_token(self, request: Request) -> Response:
        """``POST /v1/node/proxy-tokens``."""
        node, now = self.machine_of(request), trio.current_time()
        message = read(ProxyTokenRequest, request.body)
        self._check_allowed(node)
        if wait := self._rates.take(node, now):
            raise Refusal(429, "too_many_requests", "too many requests for join tokens", retry_after=wait)
        if prune := now >= self._pruned_at + PRUNE_INTERVAL:
            self._pruned_at = now

        def create() -> str:
            spiffe = SpiffeId.of_service_account(
                self.authority.trust_domain, message.namespace, message.service_account
            )
            if spiffe.path == CONTROL_PATH:
                raise IdentityError("no container may have the identity of the control plane")
            # The cache of the authority's bans belongs to the event loop.
            Bans(self.authority.state / BANS_DIRECTORY, self.authority.wall_clock).check(str(spiffe))
            token, text = self.tokens.create(
                message.namespace, message.service_account, ttl=TOKEN_TTL, prune=prune, machine=node
            )
            permits = SitePermits(self.authority.state / SITES_DIRECTORY)
            for site in message.sites:
                permits.add(message.namespace, message.service_account, site)
            self.audit.write(
                "container_admitted", identity=str(spiffe), node=node, container=message.container, token=token.id
            )
            return text

        try:
            text = await self.authority.agreement.settle(create, only_files=True)
            return uncached_response(write(JoinToken(node, text)))
        except IdentityError as error:
            raise Refusal(403, "identity_refused", str(error)) from error

    async def put_report(self, request: Request) -> Response:
        """``PUT /v1/node/containers``."""
        node = self.machine_of(request)
        message = read(EngineReport, request.body, limit=MAX_REPORT_SIZE, lenient=True)
        self._reports[node] = trio.current_time(), message
        if message.is_complete and self._is_allowed(node):
            self.on_containers(node, message.containers)
        if self.claims is not None and message.services is not None and self._is_allowed(node):
            await self._save_claims(self.claims, node, message.services)
        return Response(204, headers=())

    async def get_routes(self, request: Request) -> Response:
        """``GET /v1/node/routes?version=VERSION``."""
        self._check_allowed(self.machine_of(request))
        routes = await self.gateway_routes.wait_change(request.query.removeprefix("version="))
        return Response(204, headers=()) if routes is None else uncached_response(write(routes))

    def waiting(self) -> Iterator[WaitingProxy]:
        """The agents whose gateways cannot serve the present routes yet."""
        self._drop_old_reports()
        for node, (_, each) in sorted(self._reports.items()):
            routes = self.gateway_routes.current() if each.routes and self._is_allowed(node) else None
            if routes is not None and routes.version != each.routes:
                yield WaitingProxy(node, "STALE", "this node agent is still preparing its gateway")

    async def _save_claims(self, files: ClaimFiles, node: str, services: tuple[ContainerService, ...]) -> None:
        if (claims := files.changed_claims(node, services)) is not None:
            try:
                await self.authority.agreement.settle(lambda: files.save(node, claims))
            except (MeshdError, OSError) as error:
                # The next report repeats this. An error response would make the agent unhealthy at its start.
                log.warning("the hosts of a Docker machine cannot be saved", extra={"node": node, "error": str(error)})
            files.refresh()

    def container_at(self, proxy: str, address: str) -> str:
        for machine, (_, each) in self._reports.items():
            # The name of the proxy is SERVICE-VERSION.CONTAINER.MACHINE.PORT. All machines use the same addresses.
            if proxy.rpartition(".")[0].endswith(f".{machine}".replace("_", "-")):
                return dict(each.outsiders).get(address, "")
        return ""

    def gone_containers(self, hosts: tuple[str, ...]) -> Iterator[GoneContainer]:
        gone = frozenset(hosts)
        for machine, statuses in sorted(self.statuses().items()):
            for container in (Container(machine, status) for status in statuses if status.host in gone):
                instance = read_container(container.id, container, None, None)
                yield GoneContainer(container.status.host, machine, instance.text)

    def statuses(self) -> dict[str, tuple[ContainerStatus, ...]]:
        self._drop_old_reports()
        return {node: each.all_statuses for node, (_, each) in self._reports.items() if self._is_allowed(node)}

    def _drop_old_reports(self) -> None:
        now = trio.current_time()
        self._reports = {node: each for node, each in self._reports.items() if now < each[0] + REPORT_TTL}

    def check(self) -> Iterator[Line]:
        """The lines of ``meshd check``. Another check reports the agents that are not connected."""
        self._drop_old_reports()
        for node, (_, each) in sorted(self._reports.items()):
            yield from _check_engine(f"Docker on {node}", each, has_instances=self._is_allowed(node))


def _check_engine(subject: str, message: EngineReport, *, has_instances: bool) -> Iterator[Line]:
    """``has_instances``: whether the inventory has its containers, whose problems are then reported by service."""
    statuses = message.all_statuses if has_instances else ()
    repeated = {*problem_lines(statuses, are_errors=True), *problem_lines(statuses, are_errors=False)}
    errors = [each for each in message.errors if each not in repeated]
    if not errors:
        yield Line(PROXIES, OK, f"{subject}: {format_count(message.captured, 'container')} captured", message.notes)
    text = f"{subject}: some containers are not in the mesh, or refuse their clients"
    yield from report(PROXIES, ERROR, text, errors, "correct the cause; the agent retries automatically")
    if message.omitted:
        text = f"{subject}: the report has no room for {format_count(message.omitted, 'container')}"
        yield as_unknown(Line(PROXIES, WARNING, text, hint="remove unused containers"))
    local = (each for each in statuses if each.condition == ContainerCondition.LOOPBACK)
    details = [f"{mask_unprintable(each.name)}: {loopback_reason(each)}" for each in local]
    yield from report(PROXIES, OK, f"{subject}: some containers accept no calls of others", details, "")
    # Each warning has its own solution, so none is left out. The size of a report is limited.
    if warnings := tuple(each for each in message.warnings if each not in repeated):
        yield Line(PROXIES, WARNING, f"{subject}: the capture has limits", warnings)
