"""Runs rows in one generated mesh, with a real control plane, sidecar and gateway on loopback."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shlex
import subprocess
import sys
import time
from collections.abc import Callable
from functools import cached_property, partial
from pathlib import Path
from string import Template
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import attrs

from benchmarks.growth.rows import LIBRARY, PROCESSES, Row
from benchmarks.growth.rules import Cost, Result
from benchmarks.lab import free_port, process_seconds
from benchmarks.mesh_size import PATIENCE, until
from benchmarks.pki import Pki
from benchmarks.startup import MESHD
from benchmarks.traffic import ready
from meshd.control import discovery
from tests.support.builders.shapes import Inputs

ROOT = Path(__file__).parents[2]
LOOPBACK = "127.0.0.1:0"
KIB = 1024
MEASURED = """import os, sys
_, status, usage = os.wait4(os.posix_spawn(sys.argv[2], sys.argv[2:], os.environ), 0)
open(sys.argv[1], "w").write(f"{os.waitstatus_to_exitcode(status)} {usage.ru_utime + usage.ru_stime} {usage.ru_maxrss}")
"""
"""A process inherits the peak memory of its parent, so a small one starts each command."""
LIBRARY_TEST = """from meshd.testing import run_mesh
async def test(mesh):
    mesh.load("store")
    mesh.service("client")
    mesh.service("server", 200)
    (await mesh.call("client", "GET http://server/")).expect(status=200)
run_mesh(test, patience=600)
"""


def peak_memory(pid: int) -> float:
    """In MiB."""
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) / KIB


def settle(pid: int) -> float:
    """Wait until no thread of a process has work. Return its CPU time."""
    deadline = time.monotonic() + PATIENCE
    while True:
        before = process_seconds(pid)
        time.sleep(0.1)
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            states = [
                each.read_text().rpartition(")")[2].split()[0] for each in Path(f"/proc/{pid}/task").glob("*/stat")
            ]
            if (process_seconds(pid) - before < 0.003 and "R" not in states) or time.monotonic() > deadline:
                return process_seconds(pid)


class Lab(contextlib.ExitStack):
    """One mesh. Its processes start when a row first needs them."""

    def __init__(self, folder: Path, inputs: Inputs) -> None:
        super().__init__()
        self._folder, self._inputs = folder, inputs
        self._console = f"127.0.0.1:{free_port()}"
        self._starts: dict[str, Cost] = {}
        self._control = 0
        self._rows = 0
        self._output = ""
        kept = {name: value for name, value in os.environ.items() if not name.startswith(("MESHD_", "PYTHON", "XDG_"))}
        own = {"HOME": str(folder), "MESHD_RUNTIME_DIR": str(folder / "run"), "PYTHONPATH": str(ROOT), "EDITOR": "true"}
        # Caches outlast a mesh, as on a user's machine.
        self._environment = kept | own | {"XDG_CACHE_HOME": str(folder.parent / "cache")}
        folder.mkdir()
        inputs.write(folder)
        (folder / "pki").mkdir()
        Pki(folder / "pki").issue("server")

    def run(self, row: Row) -> Result:
        """Time a row."""
        self._rows += 1
        if "--against" in row.text:
            self._commit()
        if not row.is_local and not self._control:
            self._start_processes()
        if row.text in PROCESSES:
            return Result(self._starts[row.text])
        for command in row.before:
            if problem := self._prepare(command):
                return Result(Cost(problem=f"{command}: {problem}"))
        run = partial(self._request if row.text.startswith("/") else self._command, row)
        first = run() if row.is_local else self._with_control(run)
        again = self._with_control(run) if row.is_question else None
        if again is not None and row.brings_yaml:
            # The control plane may read it once as it was sent, and once as it would be stored.
            own = 2 * max(len(self.values["route"]), again.output)
            again = attrs.evolve(again, parsed=max(0, again.parsed - own))
        for command in row.after:
            self._prepare(command)
        return Result(first, again)

    def _prepare(self, command: str) -> str:
        """Run a command that is not timed. Return how it failed."""
        if not command.startswith("!"):
            return self._command(Row(command)).problem
        subprocess.run(("sh", "-c", self._expand(command[1:])), cwd=self._folder, check=True)
        return ""

    @cached_property
    def values(self) -> dict[str, str]:
        """The variables of rows that depend only on the inputs."""
        inputs, number = self._inputs, self._inputs.target
        return {
            "name": inputs.name(number),
            "namespace": inputs.namespace(number),
            "host": inputs.host(number),
            "proxy": "probe",
            "route": json.dumps((self._folder / "route.yaml").read_text())[1:-1],
            "new": json.dumps(inputs.new_entry(0))[1:-1],
        }

    def _expand(self, text: str) -> str:
        token = re.search(r"meshd1\.(\w+)", self._output)
        more = {"unique": f"made-{self._rows}", "pid": self._control, "token": token[1] if token else ""}
        return Template(text).substitute(self.values | more)

    def _commit(self) -> None:
        git = partial(subprocess.run, cwd=self._folder, env=self._environment, check=True)
        git(["git", "init", "-q"])
        git(["git", "add", "store"])
        git(["git", "-c", "user.name=a", "-c", "user.email=a@example.com", "commit", "-qm", "first", "--allow-empty"])
        with (self._folder / "store" / "common.yaml").open("a") as file:
            file.write("# changed\n")

    def _start_processes(self) -> None:
        control = ("control", "--store", "store", "--state", "state", "--listen", LOOPBACK, "--console", self._console)
        counted = (sys.executable, "-m", "benchmarks.growth.control", "parsed.txt")
        self._control = self._start((*counted, *control), "control", lambda _: discovery.find(self._folder / "run"))
        # It is also idle while it waits for the writer of new files.
        deadline = time.monotonic() + PATIENCE
        while not ready(f"http://{self._console}") and time.monotonic() < deadline:
            time.sleep(0.5)
        self._starts["control"] = Cost(control=settle(self._control), control_memory=peak_memory(self._control))
        servers = ("--admin", LOOPBACK, "--health", "off", "--stats", "off")
        proxies = {
            "sidecar": ("--service", "probe", "--outbound", LOOPBACK),
            "gateway": (f"--port=80={LOOPBACK}", f"--port=443={LOOPBACK}"),
        }
        for name, flags in proxies.items():
            self._starts[name] = self._with_control(partial(self._start_proxy, name, *flags, *servers))
        # The first analysis of the running mesh belongs to the start. A timer would run it during some other row.
        analysis = self._with_control(partial(self._command, Row("analyze")))
        seconds = self._starts["control"].control + analysis.control
        self._starts["control"] = attrs.evolve(self._starts["control"], control=seconds)

    def _start_proxy(self, name: str, *flags: str) -> Cost:
        pid = self._start((*MESHD, name, *flags), name, lambda log: b" ready pid=" in log.read_bytes())
        return Cost(settle(pid), peak_memory(pid))

    def _start(self, command: tuple[str, ...], name: str, is_ready: Callable[[Path], object]) -> int:
        log = self._folder / f"{name}.log"
        with log.open("wb") as output:
            process = subprocess.Popen(command, cwd=self._folder, env=self._environment, stdout=output, stderr=output)
        self.callback(process.wait)
        self.callback(process.kill)
        until(partial(is_ready, log), process, log)
        return process.pid

    def _with_control(self, run: Callable[[], Cost]) -> Cost:
        """Add what the control plane does until it is idle again."""
        seconds, sizes = settle(self._control), self._folder / "parsed.txt"
        known = sizes.stat().st_size
        # This resets the peak of its memory.
        Path(f"/proc/{self._control}/clear_refs").write_text("5")
        cost = run()
        seconds = settle(self._control) - seconds
        parsed = sum(map(int, sizes.read_bytes()[known:].split()))
        return attrs.evolve(cost, control=seconds, control_memory=peak_memory(self._control), parsed=parsed)

    def _command(self, row: Row) -> Cost:
        words = (*MESHD, *shlex.split(self._expand(row.text)))
        command = (sys.executable, "-c", LIBRARY_TEST) if row.text == LIBRARY else words
        done = subprocess.run(
            (sys.executable, "-S", "-c", MEASURED, "usage.txt", *command),
            cwd=self._folder,
            env=self._environment,
            input="a long password\n",
            capture_output=True,
            text=True,
            check=True,
        )
        self._output = done.stdout
        code, seconds, memory = map(float, (self._folder / "usage.txt").read_text().split())
        problem = "" if code in row.codes else f"exit code {code:.0f}: {(done.stderr or done.stdout)[-300:]!r}"
        return Cost(seconds, memory / KIB, output=len(done.stdout), problem=problem)

    def _request(self, row: Row) -> Cost:
        body = None if row.body is None else self._expand(json.dumps(row.body)).encode()
        try:
            response = urlopen(Request(f"http://{self._console}{self._expand(row.text)}", body), timeout=PATIENCE)
        except HTTPError as error:
            response = error
        with response:
            status, answer = response.status, response.read()
        return Cost(output=len(answer), problem="" if status in row.codes else f"status {status}: {answer[:300]!r}")
