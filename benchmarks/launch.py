"""``python -m benchmarks.launch PYTHON...``: the CPU time of ``meshd up``, ``meshd test`` and a test with ``mesh`` (Linux).

Each argument is the Python of an installation with meshd and pytest. They take turns.
"""

from __future__ import annotations

import argparse
import http.client
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

SERVER = """\
import os, socket
server = socket.create_server(("127.0.0.1", int(os.environ["PORT"])))
while True:
    with server.accept()[0] as client:
        if client.recv(65536):
            client.sendall(b"HTTP/1.1 200 OK\\r\\ncontent-length: 0\\r\\nconnection: close\\r\\n\\r\\n")
"""
SERVICE = """\
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: NAME}
spec: {hosts: [NAME.example.com], resolution: DNS, ports: [{name: http, number: 80, protocol: HTTP}]}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: NAME}
spec: {host: NAME.example.com, trafficPolicy: {loadBalancer: {simple: ROUND_ROBIN}}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: NAME}
spec: {hosts: [NAME.example.com], http: [{timeout: 3s, route: [{destination: {host: NAME.example.com}}]}]}
"""
TEST = """\
async def test_one(mesh):
    mesh.service("a")
    mesh.service("b")
    (await mesh.call("a", "GET http://b/")).expect(status=200)
"""
START_TIMEOUT = 300.0
SETTLE_TIME = 20.0
"""Seconds between the start and the idle time."""


def environment(folder: Path) -> dict[str, str]:
    """That of a user who has never run meshd."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("MESHD_", "PYTHON", "PYTEST_"))}
    return kept | {"XDG_STATE_HOME": str(folder / "state"), "MESHD_RUNTIME_DIR": str(folder / "run")}


def measure_program(command: Sequence[str], folder: Path) -> str:
    """The CPU time and the peak memory of a command."""
    with subprocess.Popen(command, cwd=folder, env=environment(folder), stdout=subprocess.DEVNULL) as process:
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        sys.exit(f"{' '.join(command)} has failed")
    return f"{usage.ru_utime + usage.ru_stime:.2f} s, {usage.ru_maxrss // 1024} MB"


def measure_pytest(python: str, folder: Path) -> str:
    """A first run, without the caches that pytest and meshd write beside the modules, and a second one."""
    code = "import meshd; print(meshd.__path__[0])"
    package = Path(subprocess.check_output([python, "-P", "-c", code], env=environment(folder), text=True).strip())
    for cache in (*package.rglob("*-pytest-*.pyc"), *package.rglob("*.classes")):
        cache.unlink()
    (folder / "test_one.py").write_text(TEST)
    return "; again ".join(measure_program([python, "-m", "pytest", "-q"], folder) for _ in range(2))


def measure_test(count: int, python: str, folder: Path) -> str:
    """One case, with this many services and as many workloads."""
    (folder / "mesh").mkdir()
    for number in range(count):
        (folder / f"mesh/s{number}.yaml").write_text(SERVICE.replace("NAME", f"s{number}"))
    services = "".join(f"  w{number}:\n" for number in range(count))
    case = "{name: one, from: w0, call: 'GET http://w1/', expect: {status: 200}}"
    head = "apiVersion: meshd.dev/v1\nkind: MeshTest\nconfig: [mesh]\n"
    (folder / "test.yaml").write_text(f"{head}services:\n{services}cases: [{case}]\n")
    return measure_program([python, "-P", "-m", "meshd", "test", "test.yaml"], folder)


def cpu_time(pid: int) -> float:
    """The seconds of a process and of its ended children."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    # This is the clock of clock_getcpuclockid(3), which is more exact than the fields.
    return time.clock_gettime(~pid << 3 | 2) + (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")


def memory(pid: int) -> int:
    """The proportional set size in KiB."""
    return int(Path(f"/proc/{pid}/smaps_rollup").read_text().partition("\nPss:")[2].split()[0])


def wait_responses(up: subprocess.Popen[bytes], log: Path, count: int) -> None:
    """Call each process through the gateway."""
    deadline = time.monotonic() + START_TIMEOUT
    while not (found := re.search(r"\.localhost:(\d+)/", log.read_text())):
        if up.poll() is not None or time.monotonic() > deadline:
            sys.exit(f"meshd up has not started:\n{log.read_text()}")
        time.sleep(0.05)
    for number in range(count):
        connection = http.client.HTTPConnection("127.0.0.1", int(found[1]))
        connection.request("GET", "/", headers={"host": f"p{number}.localhost"})
        if (status := connection.getresponse().status) != 200:
            sys.exit(f"p{number} responds with {status}")
        connection.close()


def measure_up(count: int, idle_time: float, python: str, folder: Path) -> str:
    """meshd's own processes, until all of the Procfile respond, and then without requests."""
    (folder / "server.py").write_text(SERVER)
    (folder / "Procfile").write_text("".join(f"p{number}: {python} -S server.py\n" for number in range(count)))
    command = [python, "-P", "-m", "meshd", "up", "--port", "127.0.0.1:0"]
    with (
        (folder / "log").open("wb") as log,
        subprocess.Popen(command, cwd=folder, env=environment(folder), stdout=log, stderr=log) as up,
    ):
        try:
            wait_responses(up, folder / "log", count)
            pids = [up.pid, *map(int, Path(f"/proc/{up.pid}/task/{up.pid}/children").read_text().split())]
            result = f"{sum(map(cpu_time, pids)):.2f} s, {sum(map(memory, pids)) // 1024} MB"
            if not idle_time:
                return result
            time.sleep(SETTLE_TIME)
            before = sum(map(cpu_time, pids))
            time.sleep(idle_time)
            return f"{result}; idle {(sum(map(cpu_time, pids)) - before) / idle_time:.1%} of a CPU"
        finally:
            up.terminate()


ROWS: dict[str, Callable[[str, Path], str]] = {
    "pytest": measure_pytest,
    "test-20": partial(measure_test, 20),
    "test-200": partial(measure_test, 200),
    "up-3": partial(measure_up, 3, 0),
    "up-30": partial(measure_up, 30, 30),
}


def main() -> None:
    """Print one line for each row and installation."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("pythons", nargs="+", metavar="PYTHON")
    parser.add_argument("--only", default=",".join(ROWS), help="rows, separated by commas")
    arguments = parser.parse_args()
    for name in arguments.only.split(","):
        for python in arguments.pythons:
            with tempfile.TemporaryDirectory() as folder:
                print(f"{name:9} {python}: {ROWS[name](os.path.abspath(python), Path(folder))}", flush=True)  # noqa: PTH100 - a link must stay


if __name__ == "__main__":
    main()
