"""``python -m benchmarks.launch PYTHON...``: the CPU time of ``meshd test`` and a test with ``mesh`` (Linux).

Each argument is the Python of an installation with meshd and pytest. They take turns.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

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


ROWS: dict[str, Callable[[str, Path], str]] = {
    "pytest": measure_pytest,
    "test-20": partial(measure_test, 20),
    "test-200": partial(measure_test, 200),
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
