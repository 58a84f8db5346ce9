"""``meshd demo``: prepares the directory, starts all processes, prints the addresses, and removes everything at the end."""

from __future__ import annotations

import contextlib
import os
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator
from functools import partial
from importlib import resources
from pathlib import Path

import attrs
import trio

from meshd.app.paths import DEMO_LINK
from meshd.app.process.runtime import open_dependencies
from meshd.app.state import state_home
from meshd.control import discovery
from meshd.control.store.layout import APPLIED_PREFIX
from meshd.control.store.replaced import HIDDEN_REPLACED_FILES
from meshd.disk.copies import REPLACED_FILES, keep_copies
from meshd.disk.files import permission_problem
from meshd.errors import MeshdError, StartError
from meshd.features.up.demo import tour
from meshd.features.up.demo.plan import (
    PORTS_NEEDED,
    PROMETHEUS_FILE,
    VERSIONS,
    DemoSettings,
    Plan,
    environment,
    make_plan,
    prometheus_targets_json,
)
from meshd.features.up.demo.processes import supervise
from meshd.features.up.demo.tour import Visitor
from meshd.features.up.runner.children import Children
from meshd.features.up.runner.ports import PortReservations
from meshd.features.up.runner.session import (
    POLL_INTERVAL,
    READY_TIMEOUT,
    Session,
    advertise,
    run_launcher,
    wait_control_plane,
)
from meshd.text import first_names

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
    with _directory(settings) as directory:
        return run_launcher(partial(_main, settings, directory))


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
        if settings.directory is None and not settings.keep and _keep_own_files(directory):
            shutil.rmtree(directory, ignore_errors=True)
        elif os.access(directory, os.F_OK):
            report(f"Kept the directory {directory}")


def _keep_own_files(directory: Path) -> bool:
    """Copy what the user has written in the demo's directory. Return False if that fails."""
    package = resources.files("meshd.features.up.demo")
    examples = {source.read_bytes() for name in ("store", "try") for source in package.joinpath(name).iterdir()}
    paths = [*directory.glob("*"), *directory.glob(f"state/control/{HIDDEN_REPLACED_FILES}/*/**/*")]
    for path in directory.glob("*/"):
        if path.name not in ("logs", "run", "state"):
            paths += path.rglob("*")
    generated = (directory / PROMETHEUS_FILE, directory / "store" / APPLIED_PREFIX)
    try:
        own_paths = (path for path in paths if path.is_file() and not any(map(path.is_relative_to, generated)))
        contents = {str(path.relative_to(directory)): path.read_bytes() for path in own_paths}
        if own := {name: data for name, data in contents.items() if data not in examples}:
            now = time.time()  # noqa: TID251 - the event loop and its dependencies have ended
            copies = keep_copies(state_home(os.environ) / REPLACED_FILES, own, now)
            report(f"Kept a copy of {first_names(sorted(own))} in {copies}")
    except (OSError, MeshdError):
        return False
    return True


def _create_files(directory: Path) -> None:
    try:
        for name in ("store", "try"):
            target = directory / name
            target.mkdir(parents=True, exist_ok=True)
            for source in resources.files("meshd.features.up.demo").joinpath(name).iterdir():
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
            gateway = ports.take_address(settings.port)
            plan = make_plan(directory, gateway, ports.take(PORTS_NEEDED, deps.rng), is_tour=settings.check)
            (directory / PROMETHEUS_FILE).write_text(prometheus_targets_json(plan))
            demo = Demo(plan, Children(environment(plan, os.environ)))
            return await Session(demo.children, report).run(partial(demo.run, Visitor.make(plan, deps), settings))


@attrs.define(eq=False)
class Demo:
    """One run of the demo."""

    plan: Plan
    children: Children

    async def run(self, visitor: Visitor, settings: DemoSettings) -> int:
        """Start the processes. Then run the tour, or wait until cancelled."""
        started = trio.current_time()
        report(f"Starting {len(self.plan.members())} processes in {self.plan.directory} ...")
        # A failure here (a process that does not start, or the tour) ends the demo.
        async with trio.open_nursery() as demo_nursery:
            for member in self.plan.members():
                demo_nursery.start_soon(supervise, member, self.plan, self.children, report)
            await self._wait_ready(visitor)
            start_duration = trio.current_time() - started
            if not settings.check:
                with advertise(discovery.runtime_directory(os.environ) / DEMO_LINK, self.plan.runtime):
                    control = await wait_control_plane(self.plan.runtime)
                    console_link = discovery.console_link(control.console, control.secret)
                    report(_welcome_text(self.plan, console_link, start_duration))
                    with trio.move_on_after(settings.visits):
                        await generate_traffic(visitor)
                    await trio.sleep_forever()
            code = await tour.run_feature_checks(self.plan, self.children, visitor, report, start_duration)
            demo_nursery.cancel_scope.cancel()
        return code

    async def _wait_ready(self, visitor: Visitor) -> None:
        """Wait until every proxy is ready and the page is complete.

        Raises:
            StartError: it takes too long.
        """
        missing = "the first page"
        with trio.move_on_after(READY_TIMEOUT):
            while True:
                try:
                    # A page uses only some of the workloads, so it does not show that the next one will be complete.
                    waiting = await visitor.not_ready() or await visitor.not_synced()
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


async def generate_traffic(visitor: Visitor) -> None:
    """Load the page every second, so that the console has data. Failures are ignored here."""
    while True:
        with contextlib.suppress(MeshdError):
            await visitor.page()
        await trio.sleep(VISIT_INTERVAL)


def _welcome_text(plan: Plan, console_link: str, start_duration: float) -> str:
    count = len(VERSIONS)
    services = len({service for service, _ in VERSIONS})
    store = plan.store
    return f"""
Bookinfo runs: {services} services in {count} versions with a sidecar each, a gateway and a control plane,
{len(plan.members())} processes on this machine. Ready after {start_duration:.1f} s.

  page     {plan.url}
  map      {console_link}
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
