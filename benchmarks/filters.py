"""``python -m benchmarks.filters``: the CPU time of a gateway's request with each form of an empty Python filter."""

from __future__ import annotations

import argparse
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median

from benchmarks.instructions import Pair, start_gateway
from benchmarks.lab import cpu_seconds, free_port
from benchmarks.pki import Pki
from benchmarks.targets import LISTENERS, TARGETS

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
def gateway(checkout: Path, code: str, more: str = "") -> Iterator[tuple[Pair, subprocess.Popen[bytes]]]:
    """A gateway of this checkout between 16 clients and a backend."""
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
            yield Pair(backend, ports["HTTP"], 16), process
        finally:
            process.kill()
            process.wait()


def main() -> None:
    """The gateways take turns, so that the load of the machine affects all alike."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.filters", description=__doc__)
    parser.add_argument("--baseline", type=Path, help="a checkout of another release, for the inline forms")
    parser.add_argument("--turns", type=int, default=30)
    arguments = parser.parse_args()
    here, inline = Path(__file__).parents[1], {"no filter": "", **FORMS}
    variants = {name: gateway(here, code) for name, code in inline.items()}
    if arguments.baseline:
        variants |= {f"baseline, {name}": gateway(arguments.baseline, code) for name, code in inline.items()}
    variants |= {f"threaded, {name}": gateway(here, code, ", threaded: true") for name, code in FORMS.items()}
    samples: dict[str, list[float]] = {name: [] for name in variants}
    with ExitStack() as stack:
        running = {name: stack.enter_context(each) for name, each in variants.items()}
        for _ in range(arguments.turns):
            for name, (pair, process) in running.items():
                before = cpu_seconds(process.pid)
                requests = pair.run(20, varied=False)
                samples[name].append((cpu_seconds(process.pid) - before) / requests * 1e6)
    for name, each in samples.items():
        print(f"{name:24} median {median(each):6.1f} µs, best {min(each):6.1f} µs")


if __name__ == "__main__":
    main()
