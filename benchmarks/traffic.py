"""``python -m benchmarks.traffic [SERVICES]``: what ``meshd diff --traffic`` costs a control plane with a full record.

A control plane with six documents and 20 recorded kinds of calls for each
service compares one changed policy, and then a policy for the whole mesh. Each
row has the seconds until the answer, the seconds of processor time, and how
much the memory of the control plane grew since its start.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from urllib.request import Request, urlopen

from benchmarks.analysis import write
from benchmarks.lab import cpu_seconds, free_port
from meshd.protocol.messages.calls import CallKind
from meshd.protocol.messages.proxy import write as encode
from meshd.telemetry.calls.history import HOUR, SavedCalls
from tests.support.builders.shapes import service_documents

KINDS = 20
"""Of calls to one service."""
ROUNDS = 3
PATIENCE = 900
KIB = 1024
STRICT = """apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: strict, namespace: istio-system}
spec: {action: DENY, rules: [{to: [{operation: {paths: ["/api/part-1"]}}]}]}
"""


def recorded(services: int) -> Iterator[bytes]:
    """The lines of a control plane's file."""
    now = time.time()
    for number in range(services):
        space = f"ns{number % 20}"
        for part in range(KINDS):
            caller = f"cluster.local/ns/{space}/sa/svc{number + 1}"
            host = f"svc{number}.{space}.svc.cluster.local"
            kind = CallKind(host, 8080, caller, "GET", f"/api/part-{part}", headers=(("end-user", ""),), status=200)
            yield encode(SavedCalls(kind, now - 60, now, (int(now // HOUR), 100), (5.0,), (100,), f"id-{number}"))


def resident(process: int) -> float:
    """The memory of a process in MiB."""
    text = Path(f"/proc/{process}/status").read_text()
    return int(text.partition("VmRSS:")[2].split()[0]) / KIB


def compared(console: str, text: str) -> dict[str, object]:
    """The answer of the control plane."""
    body = json.dumps({"files": [{"name": "new.yaml", "text": text}]}).encode()
    with urlopen(Request(f"{console}/debug/traffic", body), timeout=PATIENCE) as answer:
        found: dict[str, object] = json.load(answer)
        return found


def ready(console: str) -> bool:
    """Whether the control plane has read its store."""
    try:
        with urlopen(f"{console}/ready", timeout=60) as answer:
            return bool(answer.status == 200)
    except OSError:
        return False


def main() -> None:
    """Measure and print a table."""
    services = int(sys.argv[1]) if len(sys.argv) > 1 else 1000
    with tempfile.TemporaryDirectory(prefix="meshd-traffic-") as name:
        store, state = Path(name, "store"), Path(name, "state")
        store.mkdir()
        state.mkdir(mode=0o700)
        write(store, services)
        descriptor = os.open(state / "calls.jsonl", os.O_WRONLY | os.O_CREAT, 0o600)
        with os.fdopen(descriptor, "wb") as file:
            file.write(b"\n".join(recorded(services)))
        port = free_port()
        flags = [
            "--store",
            str(store),
            "--state",
            str(state),
            "--listen",
            "127.0.0.1:0",
            "--console",
            f"127.0.0.1:{port}",
        ]
        environment = {**os.environ, "HOME": name, "MESHD_RUNTIME_DIR": name}
        with subprocess.Popen([sys.executable, "-m", "meshd", "control", *flags], env=environment) as process:
            try:
                console = f"http://127.0.0.1:{port}"
                while not ready(console):
                    time.sleep(0.5)
                before = resident(process.pid)
                print(f"control plane: {before:.0f} MiB\n{'change':<32}{'seconds':>9}{'processor':>11}{'more MiB':>10}")
                policy = next(text for text in service_documents(7, usual=True) if "kind: AuthorizationPolicy" in text)
                for label, text in (
                    ("one policy", policy.replace("- GET\n", "- PUT\n")),
                    ("one for the whole mesh", STRICT),
                ):
                    for _ in range(ROUNDS):
                        began, used = time.perf_counter(), cpu_seconds(process.pid)
                        answer = compared(console, text)
                        took, used = time.perf_counter() - began, cpu_seconds(process.pid) - used
                        more = resident(process.pid) - before
                        print(f"{label:<32}{took:>9.2f}{used:>11.2f}{more:>10.0f}  {answer.get('failing', 0)} failing")
            finally:
                process.terminate()


if __name__ == "__main__":
    main()
