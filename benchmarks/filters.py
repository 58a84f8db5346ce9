"""``python -m benchmarks.filters``: the CPU time of a gateway's request with each form of an empty Python filter.

For a threaded filter, this includes its child process, whose memory is also shown.
"""

from __future__ import annotations

import argparse
import re
import socket
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import product
from pathlib import Path
from statistics import median

from benchmarks.instructions import Pair, start_gateway
from benchmarks.lab import cpu_seconds, free_port, resident_kib, tree
from benchmarks.pki import Pki
from benchmarks.targets import LISTENERS, TARGETS

REQUESTS_PER_TURN = 320
FUNCTION = "def adapter(request): pass"
CLASS = "class adapter:\n  def request(self, request): pass\n  def response(self, response): pass"
FORMS = {
    "def": FUNCTION,
    "async def": "async " + FUNCTION,
    "class": CLASS,
    "async class": CLASS.replace("def", "async def"),
}
ADAPTER = """
---
apiVersion: meshd.dev/v1
kind: Adapter
metadata: {name: empty, namespace: istio-system}
spec: {file: empty.py, timeout: 10s%s}
"""


@contextmanager
def gateway(checkout: Path, code: str, more: str, clients: int) -> Iterator[tuple[Pair, subprocess.Popen[bytes]]]:
    """A gateway of this checkout between clients and a backend."""
    target = next(each for each in TARGETS if each.name == "meshd")
    with socket.create_server(("127.0.0.1", 0)) as backend, tempfile.TemporaryDirectory() as name:
        folder, ports = Path(name), {each.upper(): free_port() for each in LISTENERS}
        Pki(folder).issue("gateway")
        command = target.command(folder, {"BACKEND": backend.getsockname()[1], **ports})
        if code:
            (folder / "empty.py").write_text(code)
            with (folder / "meshd.yaml").open("a") as config:
                config.write(ADAPTER % more)
        command = ["env", "-C", str(checkout), sys.executable, "-m", *command[command.index("meshd") :]]
        process = start_gateway([*command, "--adapters", name], ports["HTTP"], folder / "log")
        try:
            yield Pair(backend, ports["HTTP"], clients), process
        finally:
            process.kill()
            process.wait()


def child_megabytes(pid: int) -> float:
    """The resident memory of a gateway's child process, with the files that both share."""
    return resident_kib(*tree(pid)[1:]) * 1024 / 1e6


def main() -> None:
    """The gateways take turns, so that the load of the machine affects all alike."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.filters", description=__doc__)
    parser.add_argument("--baseline", type=Path, help="a checkout of another release")
    parser.add_argument("--turns", type=int, default=30)
    parser.add_argument("--clients", type=int, default=16)
    parser.add_argument("--only", default="", help="a regular expression for the names of the forms")
    arguments = parser.parse_args()
    forms = {name: (code, "") for name, code in {"no filter": "", **FORMS}.items()}
    forms |= {f"threaded, {name}": (code, ", threaded: true") for name, code in FORMS.items()}
    names = [name for name in forms if re.search(arguments.only, name)]
    here = Path(__file__).parents[1]
    samples = defaultdict[tuple[Path, str], list[float]](list)
    with ExitStack() as stack:
        running = {}
        for name, checkout in product(names, filter(None, (here, arguments.baseline))):
            running[checkout, name] = stack.enter_context(gateway(checkout, *forms[name], arguments.clients))
        for _ in range(arguments.turns):
            for key, (pair, process) in running.items():
                before = cpu_seconds(process.pid)
                requests = pair.run(max(1, REQUESTS_PER_TURN // arguments.clients), varied=False)
                samples[key].append((cpu_seconds(process.pid) - before) / requests * 1e6)
        for name in names:
            times = samples[here, name]
            line = f"{name:24} median {median(times):6.1f} µs, best {min(times):6.1f} µs"
            if arguments.baseline:
                line += f", {median(times) / median(samples[arguments.baseline, name]):.2f} times the baseline"
            if size := child_megabytes(running[here, name][1].pid):
                line += f", child {size:.1f} MB"
            print(line)


if __name__ == "__main__":
    main()
