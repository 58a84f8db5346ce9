"""How much later a labelled container can make its first call: ``sudo python -m benchmarks.container_start RELEASE``.

The image of a release runs on the engine of ``make test-docker``. Each round starts a container without the label, and
one with it. Each calls a labelled service at once. The time is that from ``docker run`` until the response.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import tempfile
from pathlib import Path

from tests.support.servers.docker import Engine, reason_against, started

PROJECT = """
services:
  server:
    image: busybox:local
    command: [sh, -c, "echo hello >/tmp/index.html; exec httpd -f -p 80 -h /tmp"]
    labels: {sidecar.istio.io/inject: "true"}
"""
KINDS = {"without the label": "false", "with the label": "true"}


def seconds_until_response(engine: Engine, label: str) -> float:
    """Run one container, and remove it again."""
    run = f"docker run --rm --network store_default --label sidecar.istio.io/inject={label} busybox:local"
    times = engine.run(f"date +%s.%N; {run} wget -qO- http://server/ | {{ read -r; date +%s.%N; }}; sleep 2")
    began, ended = map(float, times.split())
    return ended - began


def main() -> None:
    """Print the median and the range for each kind."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("release", type=Path, help="the directory with the files of a release")
    parser.add_argument("--rounds", type=int, default=9)
    arguments = parser.parse_args()
    if reason := reason_against(arguments.release):
        sys.exit(reason)
    with tempfile.TemporaryDirectory() as folder, started(Path(folder), arguments.release) as engine:
        Path(folder, "compose.yaml").write_text(PROJECT, encoding="utf-8")
        engine.run("docker compose up --detach --wait")
        seconds_until_response(engine, "true")
        rounds = [[seconds_until_response(engine, each) for each in KINDS.values()] for _ in range(arguments.rounds)]
    for kind, times in zip(KINDS, zip(*rounds, strict=True), strict=True):
        sys.stdout.write(f"{kind}: {statistics.median(times):.1f} s ({min(times):.1f} to {max(times):.1f})\n")


if __name__ == "__main__":
    main()
