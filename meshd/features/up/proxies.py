"""The process with the gateway and all sidecars of ``meshd up``. The applications are its children.

Its arguments are the runtime directory of the mesh, the gateway's address and the number of lines. ``orders.py`` has its
messages.

The launcher has a process of its own, so that Ctrl-Z or a flood of output stops no traffic, and Ctrl-C ends a proxy that
hangs. If one of the two is killed, the other one stops the applications.
"""

from __future__ import annotations

import os
import socket
import sys
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from typing import Final

import attrs
import trio

from meshd.app.process import runtime
from meshd.app.proxy.gateway import create_gateway
from meshd.app.proxy.group import SidecarOutput
from meshd.app.proxy.run import ApplicationRunner
from meshd.app.proxy.sidecar import create_sidecar, with_hot_restart
from meshd.app.settings import (
    AUTO_UPSTREAM,
    ControlAccess,
    GatewaySettings,
    Logging,
    PortMap,
    SidecarSettings,
    Workload,
)
from meshd.errors import ConfigError, ConnectionLost, MeshdError, StartError
from meshd.features.up.membership import join_mesh, project_access, with_mesh_defaults
from meshd.features.up.orders import GATEWAY_NAME, NAME_END, Notice, Order, decode_order, encode
from meshd.features.up.plan import GATEWAY_LABELS, GATEWAY_NAMESPACE, GATEWAY_SERVICE
from meshd.features.up.runner.group import GroupProgram
from meshd.net.address import Address
from meshd.net.handover import Channel, Message
from meshd.net.owners import Contained, Owner

LOGGING: Final = Logging("json", access_log="off")
RELIEF: Final = "leave it out with `meshd up --except`, and start it with `meshd run`"
STDIN: Final = 0


@attrs.frozen
class Proxies:
    """Runs the gateway, and the sidecars that the launcher orders."""

    mesh: Path
    """The runtime directory."""
    control: ControlAccess
    gateway: Address
    first_orders: int
    """The number of sidecars at the start."""

    async def run(self, group: GroupProgram) -> None:
        """Run until cancelled.

        Raises:
            StartError: the gateway has ended.
            ConnectionLost: the process has too many open files for an order.
        """
        with closing(Channel(socket.socket(fileno=os.dup(STDIN)))) as orders:
            # Each sidecar that joins later than the others makes all of them apply another configuration.
            first = [await orders.receive() for _ in range(self.first_orders)]
            # The end of the gateway ends the process.
            async with trio.open_nursery() as proxies_nursery:
                proxies_nursery.start_soon(self._run_gateway, group)
                for order in filter(None, first):
                    proxies_nursery.start_soon(self._serve, group, order)
                while message := await orders.receive():
                    proxies_nursery.start_soon(self._serve, group, message)

    async def _run_gateway(self, group: GroupProgram) -> None:
        settings = GatewaySettings(
            ports=(PortMap(self.gateway.port, self.gateway),),
            default_host=self.gateway.host,
            workload=Workload(GATEWAY_NAMESPACE, service=GATEWAY_SERVICE, labels=tuple(GATEWAY_LABELS.items())),
            logging=LOGGING,
            # The applications have ended before it stops.
            drain_timeout=0,
        )
        gateway = create_gateway(with_mesh_defaults(settings, self.mesh, self.control))
        error = await group.run_proxy("gateway", gateway, _output_of(GATEWAY_NAME), stops_last=True)
        raise StartError(f"the gateway has failed: {error}" if error else "the gateway has stopped")

    async def _serve(self, group: GroupProgram, message: Message) -> None:
        order = decode_order(message.data)
        sock, stdin, stdout = message.descriptors
        with ExitStack() as stack:
            stack.callback(os.close, stdin)
            stack.callback(os.close, stdout)
            launcher = stack.enter_context(closing(Channel(socket.socket(fileno=sock))))
            end = Notice("exited", code=1, problem="a bug in meshd has ended the sidecar")
            with Contained(Owner.RESOURCE, f"the sidecar {order.service}"):
                end = await self._run_sidecar(group, order, launcher, stdin, stdout)
            await _send(launcher, end)

    async def _run_sidecar(
        self, group: GroupProgram, order: Order, launcher: Channel, stdin: int, stdout: int
    ) -> Notice:
        """The same as ``meshd run --upstream auto``. Returns the notice of its end."""
        settings = SidecarSettings(
            workload=Workload(service=order.service),
            upstream=AUTO_UPSTREAM,
            finds_upstream=True,
            outbound_users=tuple(os.environ.get("MESHD_SIDECAR_OUTBOUND_USER", "").split()),
            logging=LOGGING,
            state=self.mesh / "state" / f"{order.service}.sidecar",
            saves_state=False,
        )
        try:
            settings, application = join_mesh(settings, order.command, self.mesh, self.control)
            sidecar = create_sidecar(settings, starts_application=True)
        except MeshdError as problem:
            return _describe_failure(problem)
        runner = ApplicationRunner(
            sidecar,
            # Commands such as `meshd tap` find a proxy by its socket for a hot restart.
            with_hot_restart(sidecar),
            application,
            os.environ,
            stdin=stdin,
            stdout=stdout,
            note_start=lambda pid: _send(launcher, Notice("started", pid)),
        )
        restarts = partial(_serve_restarts, runner, launcher)
        error = await group.run_proxy(order.service, runner, _output_of(order.service), jobs=(restarts,))
        return Notice("exited", code=runner.code) if error is None else _describe_failure(error)


async def _serve_restarts(runner: ApplicationRunner, launcher: Channel) -> None:
    with suppress(ConnectionLost):
        while message := await launcher.receive():
            contained = Contained(Owner.REQUEST, "a restart")
            with contained:
                await _restart(runner, decode_order(message.data), launcher)
            if contained.error is not None:
                await _send(launcher, Notice("refused", code=1, problem="a bug in meshd has ended the restart"))


async def _restart(runner: ApplicationRunner, order: Order, launcher: Channel) -> None:
    try:
        async with runner.replace(order.command):
            await _send(launcher, Notice("stopped"))
            await launcher.receive()
    except ConnectionLost:
        await _send(launcher, Notice("idle"))
    except ConfigError as error:
        await _send(launcher, Notice("refused", code=error.exit_code, problem=str(error)))


def _describe_failure(error: MeshdError) -> Notice:
    code = error.exit_code if isinstance(error, ConfigError | StartError) else 1
    return Notice("exited", code=code, problem=str(error))


async def _send(launcher: Channel, notice: Notice) -> None:
    # This process gets a signal when the launcher is killed.
    with suppress(ConnectionLost):
        await launcher.send(encode(notice))


def _output_of(name: str) -> SidecarOutput:
    return SidecarOutput(LOGGING, partial(_write_log, name))


def _write_log(name: str, line: str) -> None:
    sys.stderr.write(f"{name}{NAME_END}{line}")


def main() -> None:
    """Run until a signal stops it. It waits for the control plane, so that both load their modules at the same time."""
    mesh = Path(sys.argv[1])
    proxies = Proxies(mesh, project_access(mesh), Address.parse(sys.argv[2]), int(sys.argv[3]))
    runtime.run(GroupProgram(proxies.run, RELIEF), LOGGING)
