"""One run of ``meshd up``: starts the mesh and then the applications, and reports their addresses and exits.

An application may call another one at once. So none begins before each proxy has an endpoint for each of them. From then
on, a request waits at the sidecar of its destination until the application listens.
"""

from __future__ import annotations

import signal
from collections.abc import Sequence
from typing import Final, NoReturn

import attrs
import trio

from meshd.app.launcher.session import POLL_INTERVAL, READY_TIMEOUT, Session, wait_control_plane
from meshd.app.launcher.spares import Streams
from meshd.app.settings import AUTO_PORT
from meshd.app.up import plan
from meshd.app.up.client import MeshClient
from meshd.app.up.lines import address_line, welcome_lines
from meshd.app.up.plan import Command, Layout
from meshd.app.up.processes import Member, Process, Starter
from meshd.children import describe_exit, shell_exit_code, wait_exit
from meshd.config.model.hosts import service_host
from meshd.errors import StartError
from meshd.net.address import Address
from meshd.protocol.snapshot.names import outbound_cluster
from meshd.units import SECONDS

INTERRUPT_TIME: Final = 3 * SECONDS
"""How long the user's command can handle the terminal's Ctrl-C before it is asked to stop again."""
ENDPOINT_TIMEOUT: Final = 10 * SECONDS
"""A change reaches the proxies within a second. After this time, the user's resources must have hidden a service."""


@attrs.define(eq=False)
class Supervisor:
    """The work of a ``Session``."""

    layout: Layout
    command: Command
    """The user's command; empty without one."""
    session: Session
    starter: Starter
    client: MeshClient
    _code: int = attrs.field(default=0, init=False)

    async def run(self) -> int:
        """Run until the applications or the command have ended.

        Returns:
            The exit code.

        Raises:
            StartError: a part of the mesh has ended, or does not become ready.
            ConfigError: there is a command, and the configuration has errors.
        """
        layout, starter = self.layout, self.starter
        control = starter.start_part("the control plane", plan.control_command(layout), label="")
        gateway = starter.start_part("the gateway", plan.gateway_command(layout), label="gateway")
        # The end of the control plane or the gateway ends the run.
        async with trio.open_nursery() as mesh_nursery:
            mesh_nursery.start_soon(_fail_on_exit, control)
            mesh_nursery.start_soon(_fail_on_exit, gateway)
            if self.session.children.spares:
                # These have nothing to load meanwhile, and each one would poll for the control plane.
                with trio.move_on_after(READY_TIMEOUT):
                    await wait_control_plane(layout.runtime)
            members = [starter.start_entry(entry) for entry in layout.entries]
            await self._wait_ready([gateway, *(member.process for member in members)])
            if self.command:
                await self.client.check_configuration(layout.console)
            self.session.report(welcome_lines(layout))
            for member in members:
                member.release()
            await self._run_applications(members)
            mesh_nursery.cancel_scope.cancel()
        return self._code

    async def _wait_ready(self, proxies: Sequence[Process]) -> None:
        async with trio.open_nursery() as start_nursery:
            for proxy in proxies:
                start_nursery.start_soon(_fail_on_exit, proxy)
            admins = [await _wait_admin_address(proxy) for proxy in proxies]
            services = [service_host(entry.service, "default") for entry in self.layout.entries]
            clusters = {outbound_cluster(AUTO_PORT, "", service) for service in services}
            with trio.move_on_after(ENDPOINT_TIMEOUT):
                for admin in admins:
                    while await self.client.has_empty_cluster(admin, clusters):  # noqa: ASYNC110 - it is another process
                        await trio.sleep(POLL_INTERVAL)
            start_nursery.cancel_scope.cancel()

    async def _run_applications(self, members: Sequence[Member]) -> None:
        async with trio.open_nursery() as applications_nursery:
            for member in members:
                applications_nursery.start_soon(self._follow, member, applications_nursery.cancel_scope)
            if self.command:
                await _wait_release(members)
                self._code = await self._run_command()
                applications_nursery.cancel_scope.cancel()
            elif self.layout.excluded:
                # The user runs these applications, and they need the mesh.
                await trio.sleep_forever()

    async def _follow(self, member: Member, applications_scope: trio.CancelScope) -> None:
        """Report the addresses of an application, and its exit. The others continue, unless a command needs it."""
        async with trio.open_nursery() as member_nursery:
            member_nursery.start_soon(self._report_addresses, member)
            code = await member.process.wait_exit()
            member_nursery.cancel_scope.cancel()
        self.session.report(f"{member.entry.name} has exited ({describe_exit(code)})")
        if code:
            self._code = 1
        if code and self.command:
            self.session.report(f"stopping {self.command[0]}, because a process has failed")
            applications_scope.cancel()

    async def _report_addresses(self, member: Member) -> None:
        async for own in member.process.log.application_addresses:
            self.session.report(address_line(member.entry.service, own, self.layout.gateway.port))

    async def _run_command(self) -> int:
        streams = Streams(stdin=None, stdout=None, stderr=None)
        child = self.session.children.start("command", plan.client_command(self.command), streams, has_application=True)
        try:
            return shell_exit_code(await wait_exit(child))
        finally:
            if self.session.stop_signal == signal.SIGINT:
                with trio.move_on_after(INTERRUPT_TIME, shield=True):
                    await wait_exit(child)


async def _wait_release(members: Sequence[Member]) -> None:
    """Wait until the migrations have succeeded. After their failure, the caller is cancelled."""
    for member in members:
        if member.entry.service == plan.RELEASE_SERVICE and await member.process.wait_exit():
            await trio.sleep_forever()


async def _fail_on_exit(process: Process) -> NoReturn:
    code = await process.wait_exit()
    raise StartError(f"{process.name} has exited ({describe_exit(code)}); --verbose shows its whole log", exit_code=1)


async def _wait_admin_address(proxy: Process) -> Address:
    with trio.move_on_after(READY_TIMEOUT):
        return await proxy.log.admin_addresses.receive()
    raise StartError(f"{proxy.name} is not ready after {READY_TIMEOUT:.0f} s; --verbose shows its log", exit_code=1)
