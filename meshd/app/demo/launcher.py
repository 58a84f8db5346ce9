"""``meshd demo``: prepares the directory, starts all processes, prints the addresses, and removes everything at the end."""

from __future__ import annotations

import contextlib
import gc
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Iterator, Mapping
from importlib import resources
from pathlib import Path

import attrs
import trio

from meshd.app.demo import tour
from meshd.app.demo.plan import (
    CERTIFICATE_TTL,
    PORTS_NEEDED,
    PROMETHEUS_FILE,
    TOUR_CERTIFICATE_TTL,
    VERSIONS,
    DemoSettings,
    Member,
    Plan,
    environment,
    make_plan,
    prometheus_targets_json,
)
from meshd.app.demo.processes import Children, PortReservations
from meshd.app.demo.tour import Visitor
from meshd.app.paths import DEMO_LINK
from meshd.app.process.runtime import expected_error, open_dependencies
from meshd.app.process.signals import Effect, effect_of, handle_faults_and_timers, handled_signals, name_of
from meshd.control import discovery
from meshd.disk.files import ensure_directory, permission_problem
from meshd.errors import ConfigError, MeshdError, StartError

READY_TIMEOUT = 300.0
"""Seconds. An emulated processor needs minutes to start all processes."""
POLL_INTERVAL = 0.05
VISIT_INTERVAL = 1.0


def report(text: str) -> None:
    """Print for the user at the terminal."""
    print(text, flush=True)  # noqa: T201 - this is the output of the demo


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
            raise expected_error(group) or group from None


@contextlib.contextmanager
def _directory(settings: DemoSettings) -> Iterator[Path]:
    """The demo's directory with its files. A temporary one is removed at the end."""
    if settings.directory is None:
        directory = Path(tempfile.mkdtemp(prefix="meshd-demo-"))
    else:
        directory = settings.directory.absolute()
    try:
        _create_files(directory)
        yield directory
    finally:
        if settings.directory is None and not settings.keep:
            shutil.rmtree(directory, ignore_errors=True)
        elif os.access(directory, os.F_OK):
            report(f"Kept the directory {directory}")


def _create_files(directory: Path) -> None:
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
    async with open_dependencies() as deps:
        with contextlib.closing(PortReservations()) as ports:
            gateway = ports.gateway_address(settings.port)
            ttl = TOUR_CERTIFICATE_TTL if settings.check else CERTIFICATE_TTL
            plan = make_plan(directory, gateway, ports.take(PORTS_NEEDED, deps.rng), certificate_ttl=ttl)
            (directory / PROMETHEUS_FILE).write_text(prometheus_targets_json(plan))
            demo = Demo(plan, Children(environment(plan, os.environ), plan.logs, report))
            return await demo.run(Visitor.make(plan, deps), settings)


@attrs.define(eq=False)
class Demo:
    """One run of the demo."""

    plan: Plan
    children: Children

    async def run(self, visitor: Visitor, settings: DemoSettings) -> int:
        """Start, then wait for Ctrl-C or run the tour. All processes have ended when it returns."""
        started = trio.current_time()
        report(f"Starting {len(self.plan.members())} processes in {self.plan.directory} ...")
        code = 0
        try:
            # A failure here (a process that does not start, or the tour) ends the demo.
            async with trio.open_nursery() as demo_nursery:
                demo_nursery.start_soon(self._stop_on_signal, demo_nursery.cancel_scope)
                for member in self.plan.members():
                    demo_nursery.start_soon(self._supervise, member)
                await self._wait_ready(visitor)
                start_duration = trio.current_time() - started
                if settings.check:
                    code = await tour.run_feature_checks(self.plan, self.children, visitor, report, start_duration)
                else:
                    with advertise_demo(self.plan.runtime, os.environ):
                        report(_welcome_text(self.plan, start_duration))
                        with trio.move_on_after(settings.visits):
                            await generate_traffic(visitor)
                        await trio.sleep_forever()
                demo_nursery.cancel_scope.cancel()
        finally:
            with trio.CancelScope(shield=True, deadline=trio.current_time() + 20):
                async with trio.open_nursery() as stopping_nursery:
                    stopping_nursery.start_soon(self._kill_on_signal)
                    await self.children.stop_all()
                    stopping_nursery.cancel_scope.cancel()
            self.children.kill_all()
        return code

    async def _supervise(self, member: Member) -> None:
        # A proxy searches for the control plane once, when it starts.
        while member.needs_control and discovery.find(self.plan.runtime) is None:
            await trio.sleep(POLL_INTERVAL)
        await self.children.supervise(member)

    async def _stop_on_signal(self, scope: trio.CancelScope) -> None:
        """Stop after Ctrl-C, or when the terminal is closed. SIGUSR1 is for the log files of the processes."""
        with trio.open_signal_receiver(*handled_signals()) as signals:
            async for number in signals:
                if number == signal.SIGUSR1:
                    for member in self.plan.members():
                        self.children.signal(member.name, number)
                elif stops_demo(number):
                    # The terminal may be closed.
                    with contextlib.suppress(OSError):
                        report(f"\nStopping ({name_of(number)}) ...")
                    scope.cancel()

    async def _kill_on_signal(self) -> None:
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
        with trio.move_on_after(READY_TIMEOUT):
            while True:
                try:
                    waiting = await visitor.not_ready()
                    page = None if waiting else await visitor.page()
                    if page is not None and page.is_complete:
                        return
                    missing = ", ".join(waiting) or "a complete page"
                except MeshdError as error:
                    missing = str(error)
                await trio.sleep(POLL_INTERVAL)
        raise StartError(
            f"the demo is not ready after {READY_TIMEOUT:.0f} seconds: {missing}; see the logs in {self.plan.logs} (--keep)",
            exit_code=1,
        )


def stops_demo(number: int) -> bool:
    """Whether a signal stops the demo. SIGHUP means that the terminal was closed."""
    return number == signal.SIGHUP or effect_of(number) not in {Effect.NONE, Effect.REOPEN}


async def generate_traffic(visitor: Visitor) -> None:
    """Load the page every second, so that the console has data. Failures are ignored here."""
    while True:
        with contextlib.suppress(MeshdError):
            await visitor.page()
        await trio.sleep(VISIT_INTERVAL)


def _welcome_text(plan: Plan, start_duration: float) -> str:
    count = len(VERSIONS)
    services = len({service for service, _ in VERSIONS})
    store = plan.store
    return f"""
Bookinfo runs: {services} services in {count} versions with a sidecar each, a gateway and a control plane,
{len(plan.members())} processes on this machine. Ready after {start_duration:.1f} s.

  page     {plan.url}
  map      {plan.console_url}
           (the services and their requests, in your browser)
  store    {store}
           (Istio's YAML; a new file is active within a second)
  logs     {plan.logs}
  metrics  {plan.directory / PROMETHEUS_FILE}
           (the addresses for Prometheus: file_sd_configs)

Reload the page: the reviews have no stars, black stars or red stars, because requests are balanced across three versions.
Then try this in another terminal:

  cp {plan.examples}/reviews-v3.yaml {store}/       # red stars for all users
  cp {plan.examples}/ratings-deny.yaml {store}/     # reviews may no longer call ratings
  cp {plan.examples}/details-rollout.yaml {store}/  # release details v2; see `meshd rollout status`
  {_meshd_command()} top       # busy, slow and failing services; `tap` shows requests, `graph` all connections

To undo a change, remove its file from the store. Ctrl-C stops the demo."""


def _meshd_command() -> str:
    """The command with which the user started meshd, so that the printed command can be copied."""
    return sys.argv[0] if Path(sys.argv[0]).name == "meshd" else f"{sys.executable} -m meshd"


@contextlib.contextmanager
def advertise_demo(runtime: Path, environ: Mapping[str, str]) -> Iterator[None]:
    """Within the block, commands find the demo with this runtime directory. Errors are ignored."""
    link = discovery.runtime_directory(environ) / DEMO_LINK
    with contextlib.suppress(OSError, ConfigError):
        ensure_directory(link.parent)
        link.unlink(missing_ok=True)
        link.symlink_to(runtime.absolute())
    try:
        yield
    finally:
        with contextlib.suppress(OSError):
            # Another demo may have started in the meantime.
            if link.readlink() == runtime.absolute():
                link.unlink()
