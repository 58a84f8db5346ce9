"""The requests of ``meshd intercept``, and the checks of its sidecar's requests.

That sidecar sends its operator's credential with each registration and each poll, and each one is decided anew. So the
lease ends within one renewal when the credential or the permission does.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NoReturn

import attrs
import trio

from meshd.config.kinds.conversion import suggestion
from meshd.config.model.discovery.services import HTTP_PORT, Service
from meshd.config.model.hosts import service_host
from meshd.config.model.intercepts import InterceptLease, leases_of
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.control.api.operator.credentials import OperatorAuthenticator
from meshd.control.api.operator.roles import Operator, Role
from meshd.control.api.requests import (
    Caller,
    Handler,
    Refusal,
    Request,
    Response,
    Routes,
    ServiceAccount,
    uncached_response,
)
from meshd.control.audit import AuditLog, AuditWriteError
from meshd.control.health.lines import MAX_DETAILS, first_details
from meshd.control.instances.inventory import Inventory
from meshd.control.instances.sidecars import NO_GATEWAY_HINT
from meshd.control.intercepts.paths import path_conflict
from meshd.control.intercepts.permission import (
    counting_warnings,
    diversion_problem,
    find_namespace,
    leak_warnings,
    permitted_sidecars,
)
from meshd.control.intercepts.sites import site_urls
from meshd.control.peers.table import Peers
from meshd.control.publisher import Publisher
from meshd.control.registry.proxies import DEBOUNCE_DELAY, Nodes
from meshd.control.registry.status import Node, NodeKey
from meshd.net.shares import is_share_used
from meshd.protocol.messages.health import INTERCEPTS, OK, RESTART_PERIOD, WARNING, Line
from meshd.protocol.messages.intercepts import (
    MAX_INTERCEPTS,
    InterceptName,
    InterceptPlan,
    InterceptRequest,
    is_intercept,
)
from meshd.protocol.messages.proxy import CertificateRequest, RegisteredWorkload, Registration, read, write

_OWN_FIELDS: Final = (
    "service_port", "inbound_port", "app_port", "app_host", "release", "healthy", "problem", "problem_kind",
    "intercept_paths",
)  # fmt: skip
"""What the sidecar of an intercept may register. With a service, labels or an address, it could pose as an instance."""
_PATH_HINT: Final = "wait until that intercept has ended, or choose another --path"


@attrs.define(eq=False, kw_only=True)
class Intercepts:
    """The intercepts at one control plane. Its creator starts ``run``."""

    access: OperatorAuthenticator
    audit: AuditLog
    publisher: Publisher[object, ProxyAttributes]
    nodes: Nodes
    inventory: Inventory
    separate_peers: Peers | None
    """The other control planes, unless they exchange their registrations."""
    _started: dict[NodeKey, InterceptLease] = attrs.field(factory=dict, init=False)
    """Those whose start is in the audit log, and whose end is not."""
    _closed_since: dict[NodeKey, float] = attrs.field(factory=dict, init=False)
    """trio's clock, for the intercepts of the mesh whose tunnel no gateway has."""

    # The command.

    async def plan(self, request: Request) -> Response:
        """``POST /v1/intercept``."""
        operator = self._operator(request.caller)
        wanted = read(InterceptRequest, request.body)
        target = f"{wanted.service}.{wanted.namespace}"
        try:
            permitted = self._permitted(operator, wanted.service, wanted.namespace)
            # A lease of the same operator may be that of a killed command. Only the new command can know this.
            if conflict := self._path_conflict(wanted, lambda lease: lease.operator != operator.name):
                raise Refusal(403, "path_taken", f"{conflict}: {_PATH_HINT}")  # noqa: TRY301 - for the audit log
        except Refusal as refusal:
            if refusal.status == 403:
                self.audit.write("intercept_refused", by=operator.name, service=target, why=refusal.message)
            raise
        mesh, host = self._mesh(), service_host(wanted.service, wanted.namespace)
        _check_port(self._service(wanted.service, wanted.namespace), wanted.port)
        sidecars = self._sidecars(host)
        problems = self._diversion_problems(sidecars, wanted)
        if len(problems) == len(sidecars):
            raise Refusal(400, "no_diversion", f"no sidecar of {target} supports intercepts; {problems[0]}")
        gateways = [node for node in self.nodes.local_and_remote if node.workload.registration.kind == "gateway"]
        if not any(node.workload.takes_tunnels for node in gateways):
            raise Refusal(400, "no_gateway", f"no gateway takes tunnels: {NO_GATEWAY_HINT}")
        listen_ports = dict(pair for node in gateways for pair in node.scope.listen_ports)
        own_conflict = self._path_conflict(wanted, lambda lease: lease.operator == operator.name)
        plan = InterceptPlan(
            operator.name,
            permitted[0].workload.service_account,
            services=tuple(_main_ports(mesh, wanted.namespace)),
            sites=site_urls(mesh, host, listen_ports),
            warnings=problems[:MAX_DETAILS],
            control_planes=tuple(each.address for each in self.separate_peers.running) if self.separate_peers else (),
            leaks=self._leaks(wanted.namespace),
            own_conflict=f"{own_conflict}: {_PATH_HINT}" if own_conflict else "",
        )
        return uncached_response(write(plan))

    # The sidecar.

    def confirm(self, caller: Caller, request: CertificateRequest) -> Caller:
        """Return the sender of a certificate request, with the identity that its intercept may have.

        Raises:
            Refusal: its node name is that of an intercept, which it may not start, or which has ended.
        """
        name = InterceptName.parse(caller.node)
        if name is None:
            return caller
        if caller.bearer or caller.spiffe is None:
            self._authorize(caller, name, request.namespace, request.service_account)
            account = ServiceAccount(request.namespace, request.service_account)
            return attrs.evolve(caller, account=account, intercepting=name.operator)
        key = NodeKey(str(caller.spiffe), caller.node)
        if self.nodes.get(key) is None and key not in self.nodes.remote_connected:
            raise Refusal(403, "intercept_ended", "the certificate of an intercept cannot be renewed after its end")
        return caller

    def guard(self, handler: Handler) -> Handler:
        """Return the same handler of registrations or polls, which checks the lease of an intercept first."""

        async def handle(request: Request) -> Response:
            caller = request.caller
            name = InterceptName.parse(caller.node)
            if name is None or caller.spiffe is None:
                return await handler(request)
            key = NodeKey(str(caller.spiffe), caller.node)
            try:
                original = self._authorize(caller, name, caller.spiffe.namespace, caller.spiffe.service_account)
            except Refusal as refusal:
                if refusal.status != 503:
                    self._end(key, refusal.message)
                raise
            if request.method != b"PUT":
                self._follow(key, original)
                return await handler(request)
            self._admit(key, request, original)
            response = await handler(request)
            self._follow(key, original)
            return response

        return handle

    def _follow(self, key: NodeKey, original: Node) -> None:
        node = self.nodes.get(key)
        if node is not None and self.nodes.set_original(node, original.scope):
            self.publisher.wake()

    def guard_reports(self, reports: Routes) -> Routes:
        """Return the same handlers for the traffic reports of proxies, which discard those of a developer's sidecar."""

        async def receive(handler: Handler, request: Request) -> Response:
            return Response(204, headers=()) if is_intercept(request.caller.node) else await handler(request)

        return {route: partial(receive, handler) for route, handler in reports.items()}

    def _admit(self, key: NodeKey, request: Request, original: Node) -> None:
        """Check a registration, and record the start of its intercept. Raises Refusal or AuditWriteError."""
        registration = read(Registration, request.body)
        allowed = Registration(tunnel=True, **{field: getattr(registration, field) for field in _OWN_FIELDS})
        if registration != allowed:
            raise Refusal(403, "intercept_only", "the certificate of an intercept cannot register another proxy")
        spiffe = request.caller.spiffe
        assert spiffe is not None
        lease = InterceptLease.of(RegisteredWorkload(spiffe.namespace, spiffe.service_account, key.name, registration))
        assert lease is not None
        if self._started.get(key) == lease:
            return
        if conflict := self._conflict_of(lease):
            raise Refusal(409, "path_taken", f"{conflict}: {_PATH_HINT}")
        others = [each.operator for other, each in self._started.items() if other != key]
        held = others.count(lease.operator)
        if is_share_used(held, MAX_INTERCEPTS - len(others)):
            text = f"the mesh has {len(others)} of at most {MAX_INTERCEPTS} intercepts, and {lease.operator} has {held}"
            raise Refusal(429, "too_many_nodes", f"{text}: end one, `meshd check` lists them", retry_after=30)
        self._record("intercept_started", key, lease, peer=str(request.caller.peer), instance=original.key.name)
        self._started[key] = lease

    def _end(self, key: NodeKey, reason: str) -> None:
        self._record_end(key, reason)
        if self.nodes.remove(key):
            self.publisher.wake()

    async def run(self) -> NoReturn:
        """Record the intercepts that have unregistered or expired, and the closed tunnels, until cancelled."""
        while True:
            changed = self.nodes.changed
            for key in [key for key in self._started if self.nodes.get(key) is None]:
                has_left = self.nodes.get_recent(key) is not None
                self._record_end(key, "the command has ended" if has_left else "its machine does not respond")
            self._note_closed_tunnels()
            await changed.wait()
            await trio.sleep(DEBOUNCE_DELAY)

    def _note_closed_tunnels(self) -> None:
        tunnels, now = self.nodes.tunnels(), trio.current_time()
        closed = (node.key for node in self.nodes.intercepts if not tunnels.is_open(node.workload))
        self._closed_since = {key: self._closed_since.get(key, now) for key in closed}

    def _record_end(self, key: NodeKey, reason: str) -> None:
        if (lease := self._started.pop(key, None)) is not None:
            # A full disk must not keep an intercept running.
            with suppress(AuditWriteError):
                self._record("intercept_ended", key, lease, why=reason)

    def _record(self, event: str, key: NodeKey, lease: InterceptLease, **fields: str) -> None:
        if lease.paths:
            fields["paths"] = " ".join(lease.paths)
        self.audit.write(event, by=lease.operator, service=lease.target, node=key.name, **fields)

    # Decisions.

    def _operator(self, caller: Caller) -> Operator:
        return self.access.require(caller, Role.VIEWER, "intercept services")

    def _authorize(self, caller: Caller, name: InterceptName, namespace: str, service_account: str) -> Node:
        """Return the sidecar whose rights an intercept has. A mix of several could have more than each of them."""
        operator = self._operator(caller)
        if operator.name != name.operator:
            raise Refusal(403, "intercept_denied", f"this intercept belongs to {name.operator}, not to {operator.name}")
        for sidecar in self._permitted(operator, name.service, namespace):
            if sidecar.workload.service_account == service_account:
                return sidecar
        raise Refusal(403, "intercept_denied", f"{name.service}.{namespace} has another service account")

    def _permitted(self, operator: Operator, name: str, namespace: str) -> list[Node]:
        serving = self._sidecars(self._service(name, namespace).host)
        sidecars = [node for node in serving if node.workload.namespace == namespace]
        if not sidecars:
            hint = "start one, because its sidecar forwards the marked requests"
            raise Refusal(400, "no_instance", f"{name}.{namespace} has no running instance with a sidecar: {hint}")
        return permitted_sidecars(operator, find_namespace(self.nodes.documents, namespace), sidecars)

    def _mesh(self) -> Mesh:
        mesh = self.publisher.mesh
        if not isinstance(mesh, Mesh):
            raise Refusal(503, "not_ready", "the control plane has no configuration yet", retry_after=1.0)
        return mesh

    def _service(self, name: str, namespace: str) -> Service:
        mesh = self._mesh()
        service = mesh.service(service_host(name, namespace), namespace)
        if service is None or service.namespace != namespace:
            names = [f"{each.name}.{each.namespace}" for each in mesh.services if not each.external]
            elsewhere = next((f"; did you mean {each}?" for each in names if each.startswith(f"{name}.")), "")
            hint = elsewhere or suggestion(f"{name}.{namespace}", names)
            raise Refusal(400, "no_service", f"there is no service {name} in the namespace {namespace}{hint}")
        return service

    def _sidecars(self, host: str) -> list[Node]:
        keys = (each.proxy for each in self.inventory.of(host) if each.proxy is not None and not each.is_gateway)
        return list(filter(None, (self.nodes.get(key) or self.nodes.remote.get(key) for key in keys)))

    def _diversion_problems(self, sidecars: Sequence[Node], wanted: InterceptRequest) -> tuple[str, ...]:
        document = find_namespace(self.nodes.documents, wanted.namespace)
        problems = (diversion_problem(each, document, has_paths=bool(wanted.paths)) for each in sidecars)
        return tuple(filter(None, problems))

    def _conflict_of(self, lease: InterceptLease) -> str:
        return self._path_conflict(lease.request, lambda other: other.host != lease.host)

    def _path_conflict(self, wanted: InterceptRequest, counts: Callable[[InterceptLease], bool]) -> str:
        def instances(service: str) -> set[NodeKey]:
            return {node.key for node in self._sidecars(service_host(service, wanted.namespace))}

        if not wanted.paths:
            return ""
        leases = filter(counts, leases_of(node.workload for node in self.nodes.intercepts))
        return path_conflict(wanted, leases, lambda one, other: bool(instances(one) & instances(other)))

    def _leaks(self, namespace: str) -> tuple[str, ...]:
        proxies = self.nodes.local_and_remote
        return (*leak_warnings(proxies, namespace), *counting_warnings(proxies))

    def check(self) -> Iterator[Line]:
        """Yield a line for each intercept of the mesh."""
        self._note_closed_tunnels()
        yield from map(
            self._line, sorted(self.nodes.intercepts, key=lambda node: (node.workload.namespace, node.key.name))
        )

    def _line(self, node: Node) -> Line:
        lease = InterceptLease.of(node.workload)
        assert lease is not None
        paths = f", and all requests below {' and '.join(lease.paths)}" if lease.paths else ""
        text = f"{lease.operator} intercepts the marked requests to {lease.target}{paths} (node {node.key.name})"
        if conflict := self._conflict_of(lease):
            # Two control planes have accepted them at the same moment.
            return Line(INTERCEPTS, WARNING, f"{text}, but {conflict}", hint="end one of the two intercepts")
        closed_since = self._closed_since.get(node.key)
        if closed_since is None:
            sidecars = self._sidecars(service_host(lease.service, lease.namespace))
            problems = first_details(self._diversion_problems(sidecars, lease.request))
            leaks = self._leaks(lease.namespace)
            return Line(INTERCEPTS, OK, f"{text}, but not at all instances" if problems else text, (*problems, *leaks))
        if trio.current_time() < closed_since + RESTART_PERIOD:
            return Line(INTERCEPTS, OK, f"{text}, but its tunnel is not open yet")
        hint = "check that the developer's machine reaches the --tunnels port of a running gateway"
        return Line(INTERCEPTS, WARNING, f"{text}, but its tunnel is closed, so the real service gets them", hint=hint)


def _check_port(service: Service, number: int) -> None:
    numbers = [port.number for port in service.ports if port.protocol.may_be_http]
    name = f"{service.name}.{service.namespace}"
    if not numbers:
        raise Refusal(400, "no_port", f"{name} has no port for HTTP or gRPC, and only their requests can have a mark")
    if number and number not in numbers:
        raise Refusal(400, "no_port", f"{name} has no HTTP port {number}: use {' or '.join(map(str, numbers))}")


def _main_ports(mesh: Mesh, namespace: str) -> Iterator[tuple[str, int]]:
    for service in mesh.services:
        if service.ports and service.host == service_host(service.name, namespace) and service.namespace == namespace:
            main = min(service.ports, key=lambda port: (port.number != HTTP_PORT, not port.protocol.http))
            yield service.name, main.number
