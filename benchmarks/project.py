"""The memory of a Compose project's mesh: ``sudo python -m benchmarks.project RELEASE...``.

The image of each release runs on the engine of ``make test-docker``. Each container is a service that calls the next
one. The memory is the PSS of all processes of a role, so shared pages count once. Afterwards, a new container starts,
and the time is that from ``docker run`` until its first response.
"""

from __future__ import annotations

import argparse
import json
import statistics
import sys
import tempfile
import time
from collections import Counter, defaultdict
from pathlib import Path

from benchmarks.container_start import seconds_until_response
from tests.support.servers.docker import Engine, reason_against, started
from tests.support.servers.node import ARCHIVE

COUNTS = (1, 5, 10, 20)
SETTLE_TIME = 8
SCRIPT = "echo hello >/tmp/index.html; httpd -p 80 -h /tmp; while sleep 1; do wget -qO /dev/null http://{}/; done"
MEMORY = """
docker ps --filter label=meshd.dev/role --format '{{.ID}} {{.Label "meshd.dev/role"}}' | while read -r id role; do
    for process in $(docker top $id -o pid | sed 1d); do
        awk -v role=$role '/^Pss:/ {print role, $2}' /proc/$process/smaps_rollup 2>/dev/null || true
    done
done
"""


def project(count: int) -> str:
    """The Compose file. A larger project only adds services."""
    names = ["server", *(f"service-{number}" for number in range(1, count))]
    services = {
        name: {
            "image": "busybox:local",
            "command": ["sh", "-c", SCRIPT.format(callee)],
            "expose": [80],
            "labels": {"sidecar.istio.io/inject": "true"},
            "depends_on": ["mesh-ready"],
        }
        for name, callee in zip(names, ["server", *names], strict=False)
    }
    return json.dumps({"services": services})


def measure(engine: Engine) -> dict[str, float]:
    """The figures of one start, by name."""
    figures: dict[str, float] = {}
    for count in COUNTS:
        engine.run("cat >compose.yaml; docker compose up --detach", project(count))
        engine.until("sleep 2; docker exec store-mesh-1 meshd check || true", f" {count + 1} proxies, all connected")
        time.sleep(SETTLE_TIME)
        used: Counter[str] = Counter()
        for role, kilobytes in map(str.split, engine.run(MEMORY).splitlines()):
            used["proxies" if role in {"proxy", "sidecar"} else role] += int(kilobytes)
        figures |= {f"{count} containers, {role}, MB": each / 1000 for role, each in sorted(used.items())}
        figures[f"{count} containers, whole mesh, MB"] = used.total() / 1000
        if count == COUNTS[1]:
            for kind, label in (("without", "false"), ("with", "true")):
                times = [seconds_until_response(engine, label) for _ in range(3)]
                figures[f"first call {kind} the label, s"] = statistics.median(times)
    return figures


def measure_release(release: Path) -> dict[str, float]:
    """Start an engine with a release, which may have another version than this tree."""
    with tempfile.TemporaryDirectory() as files, tempfile.TemporaryDirectory() as folder:
        Path(files, ARCHIVE).symlink_to(next(release.resolve().glob(f"meshd-*-image-{ARCHIVE.rpartition('-')[2]}")))
        Path(files, "compose.yaml").symlink_to(release.resolve() / "compose.yaml")
        if reason := reason_against(Path(files)):
            sys.exit(reason)
        with started(Path(folder), Path(files)) as engine:
            return measure(engine)


def main() -> None:
    """Print the median of each figure, with one column for each release."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("releases", type=Path, nargs="+", help="directories with the files of a release")
    parser.add_argument("--starts", type=int, default=3)
    arguments = parser.parse_args()
    samples: dict[str, dict[Path, list[float]]] = defaultdict(lambda: defaultdict(list))
    for release in arguments.releases * arguments.starts:
        for name, figure in measure_release(release).items():
            samples[name][release].append(figure)
    for name, by_release in samples.items():
        medians = (statistics.median(by_release[each] or [0]) for each in arguments.releases)
        sys.stdout.write(f"{name:<40}{''.join(f'{each:>10.2f}' for each in medians)}\n")


if __name__ == "__main__":
    main()
