"""One mesh for each mode, which all cases of this folder share."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack, closing
from pathlib import Path

import attrs
import pytest
import trio

from tests.interop.modes.calls import Call, Observations
from tests.interop.modes.cases import Case, Result, find_problems
from tests.interop.modes.mesh import PROXIES, SHARED, Mesh, use_local_resolver
from tests.interop.modes.probes import probes
from tests.interop.modes.servers import ADDRESSES, Certificates
from tests.support.fakes.connections import open_sockets
from tests.support.servers.envoy import envoy_path
from tests.support.system.namespaces import alone_with
from tests.support.system.programs import PATIENCE

MODES = {"default": (), "workers": ("--workers", "2"), "one-process": SHARED}
"""The flags of the modes without Envoy."""


class Runner:
    """Namespaces belong to a thread, so each mesh has one. It starts a second one for the servers and clients."""

    def __init__(self) -> None:
        self.thread = ThreadPoolExecutor(1)
        self._stack = ExitStack()

    def start(self, home: Path, flags: tuple[str, ...], certificates: Certificates) -> None:
        self._stack.enter_context(alone_with(*ADDRESSES))
        use_local_resolver(home)
        self._mesh = self._stack.enter_context(closing(Mesh(home, flags, certificates)))
        started: Future[tuple[trio.lowlevel.TrioToken, trio.CancelScope]] = Future()
        servers = threading.Thread(target=trio.run, args=(self._serve, started), daemon=True)
        servers.start()
        self._token, scope = started.result(PATIENCE)
        self._stack.callback(servers.join)
        self._stack.callback(self._token.run_sync_soon, scope.cancel)

    def close(self) -> None:
        with self.thread:
            self.thread.submit(self._stack.close).result()

    async def _serve(self, started: Future[tuple[trio.lowlevel.TrioToken, trio.CancelScope]]) -> None:
        async with trio.open_nursery() as nursery:
            self._mesh.network = await open_sockets(nursery)
            await self._mesh.servers.start(nursery, self._mesh.network)
            started.set_result((trio.lowlevel.current_trio_token(), nursery.cancel_scope))

    def run(self, case: Case) -> Result:
        mesh = self._mesh
        mesh.servers.behaviours = case.servers
        mesh.servers.requests.clear()
        for name, text in case.files.items():
            (mesh.home / name).parent.mkdir(exist_ok=True)
            (mesh.home / name).write_text(text)
        mesh.configure(case.resources, case.settings, case.networks, {**PROXIES, **case.proxies})
        observations = [trio.from_thread.run(self._observe, call, trio_token=self._token) for call in case.calls]
        return Result(observations, mesh.reports())

    async def _observe(self, call: Call) -> Observations:
        with trio.move_on_after(PATIENCE / 4):
            return await call.observe(self._mesh)
        return {"hangs": True}


@pytest.fixture(scope="package")
def compare(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[Case], None]]:
    """Runs a case in all modes, and fails unless it passes."""
    modes = MODES | {"envoy": ("--envoy", envoy_path(), "--workers", "1")}
    certificates = Certificates()
    roots = tmp_path_factory.mktemp("roots") / "roots.pem"
    certificates.public.cert_pem.write_to_path(roots)
    with ExitStack() as stack:
        environment = stack.enter_context(pytest.MonkeyPatch.context())
        environment.setenv("SSL_CERT_FILE", str(roots))
        environment.setenv("API_KEY", "secret")
        for name in ("https_proxy", "HTTPS_PROXY"):
            environment.delenv(name, raising=False)
        runners = {mode: stack.enter_context(closing(Runner())) for mode in modes}
        for mode, runner in runners.items():
            runner.thread.submit(runner.start, tmp_path_factory.mktemp(mode), modes[mode], certificates).result()

        def compare_modes(case: Case) -> None:
            case = attrs.evolve(case, calls=(*case.calls, *probes(case.calls)))
            runs = {mode: runner.thread.submit(runner.run, case) for mode, runner in runners.items()}
            wait(runs.values())
            if problems := list(find_problems(case, {mode: run.result() for mode, run in runs.items()})):
                pytest.fail("\n".join(problems), pytrace=False)

        yield compare_modes
