"""The processor time of an idle mesh in Docker: ``sudo python -m benchmarks.idle_agent RELEASE [CONTAINERS...]``.

The image of a release runs on the engine of ``make test-docker``. The times are those of the control groups, so they
include child processes and health checks. Afterwards, the benchmark removes the rules as a firewall reload does, and
measures how long they are missing.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

from meshd.features.docker.capture.sidecar import START_PERIOD
from meshd.features.docker.capture.watcher import PASS_INTERVAL
from tests.support.servers.docker import Engine, reason_against, started

PROJECT = """
services:
  server:
    image: busybox:local
    command: [httpd, -f, -p, "80", -h, /tmp]
    labels: {sidecar.istio.io/inject: "true", meshd.dev/host: server.localhost}
"""
BATCH_SIZE = 10
USAGE = """
docker ps --no-trunc --filter label=meshd.dev/role --format '{{.ID}} {{.Label "meshd.dev/role"}}' |
    while read -r id role; do
        echo $role $(cd /sys/fs/cgroup; cat cpuacct/docker/$id/cpuacct.usage || sed -n 's/^usage_usec //p' docker/$id/cpu.stat | sed s/$/000/)
    done
"""
RELOAD = """
iptables-save | sed /MESHD_/d | iptables-restore; date +%s.%N
until iptables-save | grep MESHD_ >/dev/null; do sleep 0.05; done; date +%s.%N
"""
RELOADS = 5


def scale(engine: Engine, count: int) -> None:
    """Start containers, and wait until the mesh is idle."""
    running = len(engine.run("docker compose ps --quiet server").split())
    for each in (*range(running + BATCH_SIZE, count, BATCH_SIZE), count):
        engine.run(f"docker compose up --detach --no-recreate --scale server={each}")
        engine.until(
            f"sleep 5; test $(docker compose exec -T mesh meshd status | grep -c 'server.* HEALTHY') -ge {each}"
        )
    time.sleep(START_PERIOD + 2 * PASS_INTERVAL)


def read_usage(engine: Engine) -> Counter[str]:
    """The nanoseconds of all containers of each role."""
    usage: Counter[str] = Counter()
    for role, nanoseconds in map(str.split, engine.run(USAGE).splitlines()):
        usage[role] += int(nanoseconds)
    return usage


def measure(engine: Engine, seconds: float) -> str:
    """The share of a core for each role, and the longest repair."""
    before, began = read_usage(engine), time.monotonic()
    time.sleep(seconds)
    used, duration = read_usage(engine) - before, time.monotonic() - began
    shares = ", ".join(f"{role} {each / duration / 1e9:.2%}" for role, each in sorted(used.items()))
    times = (map(float, engine.run(RELOAD).split()) for _ in range(RELOADS))
    return f"{shares}; the longest repair took {max(ended - removed for removed, ended in times):.1f} s"


def main() -> None:
    """Print one line for each number of containers."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("release", type=Path, help="the directory with the files of a release")
    parser.add_argument("containers", type=int, nargs="*", default=[10, 100])
    parser.add_argument("--seconds", type=float, default=120)
    arguments = parser.parse_args()
    if reason := reason_against(arguments.release):
        sys.exit(reason)
    with tempfile.TemporaryDirectory() as folder, started(Path(folder), arguments.release) as engine:
        Path(folder, "compose.yaml").write_text(PROJECT, encoding="utf-8")
        for count in sorted(arguments.containers):
            scale(engine, count)
            sys.stdout.write(f"{count} containers: {measure(engine, arguments.seconds)}\n")
            sys.stdout.flush()


if __name__ == "__main__":
    main()
