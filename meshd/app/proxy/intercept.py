"""``meshd intercept``: a ``meshd run`` whose sidecar has a tunnel, and registers an intercept in the place of an instance.

The terminal belongs to the user's process. So the sidecar logs only warnings, and leaves Ctrl-C to the process, which may
be a debugger.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from types import FrameType
from typing import Final
from urllib.parse import quote

import attrs
import trio

from meshd import __version__
from meshd.agent.client import bearer_headers
from meshd.app.process import runtime
from meshd.app.process.runtime import ProcessDependencies
from meshd.app.process.sockets import select_search
from meshd.app.proxy.command import mesh_variable, no_proxy_variables, port_variables
from meshd.app.proxy.inbound import LOOPBACK
from meshd.app.proxy.mark_file import create_mark, hold_mark
from meshd.app.proxy.parts import ProxyParts
from meshd.app.proxy.port_choice import PortProtocol, PortReport
from meshd.app.proxy.run import ApplicationRunner, stdout_for_application
from meshd.app.proxy.sidecar import SidecarRole
from meshd.app.proxy.sources.abc import SnapshotSource
from meshd.app.proxy.sources.control import NodeIdentity, create_control_source
from meshd.app.proxy.start import ProxyProgram
from meshd.app.proxy.status import ProxyStatus
from meshd.app.proxy.tunnels import log_tunnel_problem
from meshd.app.settings import (
    AUTO_UPSTREAM,
    Application,
    ControlAccess,
    ListenAddress,
    Logging,
    ServiceBind,
    SidecarSettings,
    Workload,
)
from meshd.app.state import state_home
from meshd.errors import UNREACHABLE, MeshdError, StartError
from meshd.net.address import Address
from meshd.protocol.messages.intercepts import (
    InterceptName,
    InterceptPlan,
    InterceptRequest,
    mark_digest,
)
from meshd.protocol.messages.proxy import Registration
from meshd.protocol.snapshot.names import CLEAR_VALUE, MARK_NAME
from meshd.protocol.snapshot.root import Snapshot
from meshd.units import SECONDS

START_TIMEOUT: Final = 20 * SECONDS
"""For the certificate, the configuration and the tunnel together."""
DRAIN_TIMEOUT: Final = 2 * SECONDS
_FREE_PORT: Final = ListenAddress(Address(LOOPBACK, 0), explicit=True)
_OFF: Final = ListenAddress(None, explicit=True)


@attrs.frozen
class InterceptSettings:
    """What the user wants, and what the control plane has answered. ``control`` has the operator's credential."""

    request: InterceptRequest
    plan: InterceptPlan
    control: ControlAccess
    upstream: Address | None = None
    """None lets the sidecar find the port."""
    binds: tuple[ServiceBind, ...] = ()
    mark: str = attrs.field(factory=create_mark, repr=False)

    @property
    def urls(self) -> dict[str, ServiceBind]:
        """The variables for the services of the namespace."""
        own = {(bind.host, bind.port): bind for bind in self.binds}
        return {
            mesh_variable(name, "URL"): own.get((name, port)) or ServiceBind(name, port, Address(LOOPBACK, 0))
            for name, port in self.plan.services
        }


class InterceptRole(SidecarRole):
    """The sidecar on the developer's machine."""

    def __init__(
        self, intercept: InterceptSettings, settings: SidecarSettings, deps: ProcessDependencies, status: ProxyStatus
    ) -> None:
        super().__init__(settings, deps, status, starts_application=True)
        request, operator = intercept.request, intercept.plan.operator
        digest = mark_digest(operator, intercept.mark.encode())
        self.node = str(InterceptName(request.service, operator, digest))
        self._has_ended = False
        assert self.ports.inbound is not None
        assert settings.upstream is not None
        self._registration = Registration(
            tunnel=True,
            service_port=request.port,
            inbound_port=self.ports.inbound.port,
            app_port=settings.upstream.port,
            app_host=settings.upstream.host,
            release=__version__,
            intercept_paths=request.paths,
        )

    def adapt(self, snapshot: Snapshot) -> Snapshot:
        """Only the user's own command says which requests may arrive without a mark."""
        snapshot = super().adapt(snapshot)
        process = snapshot.process
        if process is None:
            return snapshot
        paths = self._registration.intercept_paths
        intercepts = (attrs.evolve(each, paths=paths) if each.callers else each for each in process.intercepts)
        return attrs.evolve(snapshot, process=attrs.evolve(process, intercepts=tuple(intercepts)))

    def create_source(self, parts: ProxyParts) -> SnapshotSource:
        settings, workload = self.settings, self.settings.workload
        assert self.tunnels is not None
        self.tunnels.join(settings.control, self.node)
        # Without a state directory, a killed command leaves no private key behind.
        identity = NodeIdentity(workload.namespace, workload.service_account, self.node, None, self._registration)
        source = create_control_source(settings.control, identity, settings, parts, inbound=self.ports.inbound)
        source.agent.credential_headers = bearer_headers(settings.control.token)
        self.tunnels.on_problem = partial(self._report_tunnel, source, parts.status)
        return source

    def _report_tunnel(self, source: SnapshotSource, status: ProxyStatus, problem: str) -> None:
        """Marked requests arrive exactly while a tunnel is open, because a gateway closes that of an ended lease."""
        assert self.tunnels is not None
        if not status.accepts_traffic.is_set():
            log_tunnel_problem(problem)
            return
        has_ended = not self.tunnels.client.open_tunnels()
        if has_ended == self._has_ended or self.tunnels.client.is_leaving:
            return
        self._has_ended = has_ended
        if has_ended:
            agent_status = source.agent_status()
            reason = (agent_status and agent_status.problem) or problem
            _tell(f"The intercept has ended: {reason}. Marked requests go to the real service until it is back.")
        else:
            _tell("The intercept is back, with the same mark.")


def _tell(*lines: str) -> None:
    """These lines bypass the log, which shows only warnings, and must not have the mark."""
    print(*lines, sep="\n", file=sys.stderr, flush=True)  # noqa: T201


def create_sidecar(intercept: InterceptSettings) -> ProxyProgram[SidecarRole]:
    """A sidecar that is not running yet. It listens only on loopback, at free ports."""
    settings = SidecarSettings(
        control=intercept.control,
        workload=Workload(intercept.request.namespace, intercept.plan.service_account),
        tunnel=True,
        upstream=intercept.upstream or AUTO_UPSTREAM,
        finds_upstream=intercept.upstream is None,
        binds=tuple(dict.fromkeys((*intercept.binds, *intercept.urls.values()))),
        inbound=_FREE_PORT,
        outbound=_FREE_PORT,
        admin=_OFF,
        health=_OFF,
        stats=_OFF,
        drain_timeout=DRAIN_TIMEOUT,
        logging=Logging(level="warning", access_log="off"),
    )
    return ProxyProgram(settings, partial(InterceptRole, intercept, settings))


def instructions(intercept: InterceptSettings) -> Iterator[str]:
    """The lines that tell the user how to mark requests."""
    request, plan = intercept.request, intercept.plan
    yield f"Marked requests to {request.service}.{request.namespace} now come to this machine. Keep the mark secret."
    yield f"  header:  baggage: {MARK_NAME}={intercept.mark}"
    control = intercept.control.addresses[0]
    own_host = str(control).rpartition(":")[0]
    sites = [site.replace("*", own_host, 1) for site in plan.sites]
    for site in sites:
        yield f"  link:    {site}?{MARK_NAME}={intercept.mark}"
    if sites:
        yield f"  unmark:  {sites[0]}?{MARK_NAME}={CLEAR_VALUE}"
    for path in request.paths:
        yield f"  path:    all requests below {path} come here too, from anybody and without a mark"
    for warning in plan.warnings:
        yield f"warning: requests stay at an instance, because {warning}"
    for leak in plan.leaks:
        yield f"warning: {leak}"


def port_lines(report: PortReport) -> Iterator[str]:
    """The lines about the port of the user's process. The log has a warning if there is none."""
    if report.address is None:
        return
    others = ", ".join(map(str, report.other_ports))
    choice = f" It also listens at {others}, which --upstream can select." if others else ""
    yield f"Requests go to your process at {report.address}.{choice}"
    if report.protocol is PortProtocol.UNKNOWN:
        yield f"warning: {report.address} has not answered an HTTP request yet"
    elif report.lacks_http:
        spoken = "TLS" if report.protocol is PortProtocol.TLS else "no HTTP"
        yield f"warning: {report.address} speaks {spoken}, so these requests fail: let the process serve plain HTTP"


def _tell_port(report: PortReport, *_: object) -> None:
    for line in port_lines(report):
        _tell(line)


@attrs.define(eq=False)
class _InterceptProgram:
    """The ``Program`` of the command."""

    runner: ApplicationRunner
    intercept: InterceptSettings

    async def run(self, deps: ProcessDependencies) -> None:
        with trio.move_on_after(START_TIMEOUT) as start_scope:

            def on_ready() -> None:
                start_scope.deadline = float("inf")
                _tell(*instructions(self.intercept))
                for number in (signal.SIGINT, signal.SIGQUIT):
                    if callable(handler := signal.getsignal(number)):
                        signal.signal(number, partial(_unless_typed, handler))
                deps.on_ready()

            await self.runner.run(attrs.evolve(deps, on_ready=on_ready))
            return
        proxy = self.runner.sidecar.proxy
        reason = proxy.source.waiting_for() or proxy.parts.status.instance.tunnel_problem
        raise StartError(f"the intercept has not started within {START_TIMEOUT:g} s: {reason}", exit_code=UNREACHABLE)

    async def drain(self) -> None:
        await self.runner.drain()

    def reload(self) -> None:
        self.runner.reload()


def _unless_typed(handler: Callable[[int, FrameType | None], object], number: int, frame: FrameType | None) -> None:
    """In the foreground of a terminal, the user's process has got the same signal, and decides whether to end."""
    try:
        with Path(os.ctermid()).open("rb", buffering=0) as terminal:
            if os.tcgetpgrp(terminal.fileno()) == os.getpgrp():
                return
    except OSError:
        pass
    handler(number, frame)


def _variables(urls: Mapping[str, str]) -> dict[str, str]:
    # With the user's own proxy, too, the URLs must not go there.
    return {**urls, **port_variables(urls), **no_proxy_variables(os.environ)}


def _mark_path(intercept: InterceptSettings) -> Path:
    """Each mesh has its own marks, because its services see them."""
    request = intercept.request
    name = f"{intercept.plan.operator}@{request.service}.{request.namespace}@{intercept.control.addresses[0].host}"
    return state_home(os.environ) / "marks" / quote(name, safe="@")


def run(intercept: InterceptSettings, command: Sequence[str], *, new_mark: bool) -> int:
    """Run the command and its sidecar, and return the command's exit code.

    Raises:
        MeshdError: the intercept cannot start.
    """
    if intercept.upstream is None:
        select_search()
    application = Application(
        tuple(command), _variables, intercept.urls, stops_with_interrupt=True, note_port=_tell_port
    )
    with hold_mark(_mark_path(intercept), renew=new_mark) as mark, stdout_for_application() as stdout:
        if mark.problem and intercept.plan.own_conflict:
            raise MeshdError(intercept.plan.own_conflict)
        if mark.problem:
            _tell(f"warning: this run has a mark of its own, because {mark.problem}")
        intercept = attrs.evolve(intercept, mark=mark.value)
        sidecar = create_sidecar(intercept)
        runner = ApplicationRunner(sidecar, sidecar, application, os.environ, propagation_time=0.0, stdout=stdout)
        runtime.run(_InterceptProgram(runner, intercept), sidecar.settings.logging)
    return runner.code
