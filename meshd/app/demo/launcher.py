"""``meshd demo``: prepares the directory, starts all processes, prints the addresses, and removes everything at the end."""

from __future__ import annotations

import contextlib
import gc
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Iterator
from importlib import resources
from pathlib import Path

import attrs
import trio

from meshd.app.demo import plan as demo_plan
from meshd.app.demo import tour
from meshd.app.demo.plan import (
    CERTIFICATE_TTL,
    PORTS_NEEDED,
    TOUR_CERTIFICATE_TTL,
    VERSIONS,
    DemoSettings,
    Member,
    Plan,
    environment,
    make_plan,
)
from meshd.app.demo.processes import Children, PortReservations
from meshd.app.demo.tour import Visitor
from meshd.app.process.runtime import expected_error, open_dependencies
from meshd.app.process.signals import Effect, effect_of, handle_faults_and_timers, handled_signals, name_of
from meshd.certs.files import permission_problem
from meshd.cli.clients.control import advertise_demo
from meshd.control import discovery
from meshd.errors import MeshdError, StartError

READY_WITHIN = 90.0
"""Seconds. A machine that needs longer has other problems."""
LOOK_EVERY = 0.05
VISIT_EVERY = 1.0


def say(text: str) -> None:
    """Print for the user at the terminal."""
    print(text, flush=True)  # noqa: T201 - the demo is a conversation


def run(settings: DemoSettings) -> int:
    """Run the demo until Ctrl-C, or until the end of the tour.

    Returns:
        The exit code.

    Raises:
        StartError: it cannot start.
    """
    gc.enable()
    handle_faults_and_timers()
    with _directory(settings) as directory:
        try:
            return trio.run(_main, settings, directory)
        except BaseExceptionGroup as group:
            error = expected_error(group)
            if error is None:
                raise
            raise error from None


@contextlib.contextmanager
def _directory(settings: DemoSettings) -> Iterator[Path]:
    """The demo's directory with its files. A temporary one is removed at the end."""
    if settings.directory is None:
        directory = Path(tempfile.mkdtemp(prefix="meshd-demo-"))
    else:
        directory = settings.directory.absolute()
    try:
        _lay_out(directory)
        yield directory
    finally:
        if settings.directory is None and not settings.keep:
            shutil.rmtree(directory, ignore_errors=True)
        elif os.access(directory, os.F_OK):
            say(f"Left behind: {directory}")


def _lay_out(directory: Path) -> None:
    try:
        for name in ("store", "try"):
            target = directory / name
            target.mkdir(parents=True, exist_ok=True)
            for source in resources.files("meshd.app.demo").joinpath(name).iterdir():
                if not (target / source.name).exists():
                    (target / source.name).write_bytes(source.read_bytes())
        for name in ("logs", "run", "state"):
            (directory / name).mkdir(mode=0o700, exist_ok=True)
    except PermissionError as error:
        raise StartError(f"--dir {directory}: {permission_problem(directory)}") from error
    except OSError as error:
        raise StartError(f"--dir {directory}: {error.strerror}") from error


async def _main(settings: DemoSettings, directory: Path) -> int:
    async with open_dependencies() as world:
        with PortReservations() as claims:
            gateway = claims.door(settings.port)
            ttl = TOUR_CERTIFICATE_TTL if settings.check else CERTIFICATE_TTL
            plan = make_plan(directory, gateway, claims.take(PORTS_NEEDED, world.rng), certificate_ttl=ttl)
            (directory / demo_plan.NAME).write_text(demo_plan.prometheus_targets_json(plan))
            demo = Demo(plan, Children(environment(plan, os.environ), plan.logs, say))
            return await demo.run(Visitor.make(plan, world), settings)


@attrs.define(eq=False)
class Demo:
    """One run of the demo."""

    plan: Plan
    children: Children

    async def run(self, visitor: Visitor, settings: DemoSettings) -> int:
        """Start, then wait for Ctrl-C or run the tour. All processes have ended when it returns."""
        started = trio.current_time()
        say(f"Starting {len(self.plan.members())} processes in {self.plan.directory} ...")
        code = 0
        try:
            # A failure here (a process that does not start, or the tour) ends the demo.
            async with trio.open_nursery() as demo_nursery:
                demo_nursery.start_soon(self._interrupted, demo_nursery.cancel_scope)
                for member in self.plan.members():
                    demo_nursery.start_soon(self._keep, member)
                await self._wait_ready(visitor)
                took = trio.current_time() - started
                if settings.check:
                    code = await tour.run_feature_checks(self.plan, self.children, visitor, say, took)
                else:
                    with advertise_demo(self.plan.runtime, os.environ):
                        say(_welcome(self.plan, took))
                        with trio.move_on_after(settings.visits):
                            await visit(visitor)
                        await trio.sleep_forever()
                demo_nursery.cancel_scope.cancel()
        finally:
            with trio.CancelScope(shield=True, deadline=trio.current_time() + 20):
                async with trio.open_nursery() as stopping_nursery:
                    stopping_nursery.start_soon(self._hurried)
                    await self.children.stop_all()
                    stopping_nursery.cancel_scope.cancel()
            self.children.kill_all()
        return code

    async def _keep(self, member: Member) -> None:
        # A proxy searches for the control plane once, when it starts.
        while member.waits and discovery.find(self.plan.runtime) is None:
            await trio.sleep(LOOK_EVERY)
        await self.children.keep(member)

    async def _interrupted(self, scope: trio.CancelScope) -> None:
        """Stop after Ctrl-C, or when the terminal is closed. SIGUSR1 is for the log files of the processes."""
        with trio.open_signal_receiver(*handled_signals()) as signals:
            async for number in signals:
                if number == signal.SIGUSR1:
                    for member in self.plan.members():
                        self.children.signal(member.name, number)
                elif stops_demo(number):
                    # The terminal may be closed.
                    with contextlib.suppress(OSError):
                        say(f"\nStopping ({name_of(number)}) ...")
                    scope.cancel()

    async def _hurried(self) -> None:
        """After a second signal, kill all processes at once. Nothing remains."""
        with trio.open_signal_receiver(*handled_signals()) as signals:
            async for number in signals:
                if stops_demo(number):
                    self.children.kill_all()

    async def _wait_ready(self, visitor: Visitor) -> None:
        """Wait until every proxy is ready and the page is complete.

        Raises:
            StartError: it takes too long.
        """
        missing = "the first page"
        with trio.move_on_after(READY_WITHIN):
            while True:
                try:
                    waiting = await visitor.not_ready()
                    page = None if waiting else await visitor.page()
                    if page is not None and page.whole:
                        return
                    missing = ", ".join(waiting) or "a whole page"
                except MeshdError as error:
                    missing = str(error)
                await trio.sleep(LOOK_EVERY)
        raise StartError(
            f"the demo is not ready after {READY_WITHIN:.0f} seconds: {missing}; see the logs in {self.plan.logs} (--keep)",
            exit_code=1,
        )


def stops_demo(number: int) -> bool:
    """Whether a signal stops the demo. SIGHUP means that the terminal was closed."""
    return number == signal.SIGHUP or effect_of(number) not in {Effect.NONE, Effect.REOPEN}


async def visit(visitor: Visitor) -> None:
    """Load the page every second, so that the console has data. Failures are ignored here."""
    while True:
        with contextlib.suppress(MeshdError):
            await visitor.page()
        await trio.sleep(VISIT_EVERY)


def _welcome(plan: Plan, took: float) -> str:
    count = len(VERSIONS)
    services = len({service for service, _ in VERSIONS})
    store = plan.store
    return f"""
Bookinfo runs: {services} services in {count} versions with a sidecar each, a gateway and a control plane,
{len(plan.members())} processes on this machine. Ready after {took:.1f} s.

  page     {plan.url}
  map      {plan.map}
           (the services and their requests, in your browser)
  store    {store}
           (Istio's YAML; a new file is active within a second)
  logs     {plan.logs}
  metrics  {plan.directory / demo_plan.NAME}
           (the addresses for Prometheus: file_sd_configs)

Reload the page: the reviews have no stars, black stars or red stars, because the three versions take turns.
Then try this in another terminal:

  cp {plan.examples}/reviews-v3.yaml {store}/       # red stars for all users
  cp {plan.examples}/ratings-deny.yaml {store}/     # reviews may no longer call ratings
  {_meshd()} top       # busy, slow and failing services; `tap` shows requests, `graph` all connections

To undo a change, remove its file from the store. Ctrl-C ends the demo."""


def _meshd() -> str:
    """The command with which the user started meshd, so that the printed command can be copied."""
    return sys.argv[0] if Path(sys.argv[0]).name == "meshd" else f"{sys.executable} -m meshd"
