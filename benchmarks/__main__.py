"""``python -m benchmarks``: meshd beside its peers, interleaved.

Every round visits every target once with the same load; figures are medians
over the rounds, and over the starts; ratios are between runs of one round. Exit
code 1 when a floor does not hold.
"""

from __future__ import annotations

import argparse
import json
import signal
import sys
import tempfile
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks import (
    bodies,
    connections,
    distance,
    django_page,
    headers,
    http1,
    http2,
    idle,
    latency,
    limits,
    moderate,
    pair,
    policies,
    record,
    routes,
    scrape,
    signatures,
    telemetry,
    workers,
)
from benchmarks.figures import HEADING, Figure, medians, spreads
from benchmarks.lab import Lab, Terms

MEASUREMENTS: Final[Mapping[str, Callable[[Lab], list[Figure]]]] = {
    "http1-16": partial(http1.plain, connections=16),
    "http1-64": partial(http1.plain, connections=64),
    "tls": http1.tls,
    "http2": http2.gateway,
    "pair": pair.http1,
    "grpc": pair.grpc,
    "moderate-gateway": moderate.gateway,
    "moderate-pair": partial(moderate.pair, names=("api", "unpooled")),
    "moderate-streams": partial(moderate.pair, names=("events", "websockets")),
    "moderate-grpc": moderate.grpc,
    "moderate-tcp": moderate.database,
    "django": django_page.latency,
    "burst-near": partial(moderate.burst, name="burst"),
    "burst-distant": partial(moderate.burst, name="burst", round_trip=distance.ROUND_TRIP),
    "burst-polls": partial(moderate.burst, name="polls"),
    "wakeups": moderate.wakeups,
    "quiet": moderate.quiet,
    "bodies": bodies.http,
    "tcp": bodies.tcp,
    "small-bodies": bodies.small,
    "distance": distance.uploads,
    "routes": routes.cost,
    "connections": connections.cost,
    "latency": latency.added,
    "half-load": latency.half_load,
    "idle": idle.memory,
    "scrape": scrape.gap,
    "seeing": telemetry.cost,
    "signing": signatures.speed,
    "policies": policies.cost,
    "limits": limits.cost,
    "headers": headers.cost,
    "record": record.cost,
    "workers": workers.cost,
}


def main() -> int:
    """Parse, measure, print."""
    # Whoever ends this ends what it has started.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended"))
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    parser.add_argument("--only", default="", help=f"comma-separated beginnings of: {', '.join(MEASUREMENTS)}")
    parser.add_argument("--peers", default="", help="comma-separated, as in meshd,envoy; everybody else is left out")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=1, help="of one run")
    parser.add_argument("--starts", type=int, default=1, help="how often to begin anew with other processes")
    parser.add_argument("--mix", type=int, default=0, help="another number gives other mixed traffic")
    parser.add_argument(
        "--baseline",
        type=lambda text: Path(text).resolve(),
        help="a directory with the package of another release, which is measured too in pairs and moderate loads",
    )
    parser.add_argument("--json", action="store_true", help="the figures for programs; tables go to stderr")
    arguments = parser.parse_args()
    beginnings = tuple(name for name in arguments.only.split(",") if name)
    chosen = [name for name in MEASUREMENTS if not beginnings or name.startswith(beginnings)]
    if not chosen:
        parser.error(f"--only {arguments.only}: nothing begins so; there are {', '.join(MEASUREMENTS)}")
    if arguments.baseline is not None and not (arguments.baseline / "meshd" / "__main__.py").is_file():
        parser.error(f"--baseline {arguments.baseline}: this directory has no package meshd")
    peers = frozenset(filter(None, arguments.peers.split(",")))
    terms = Terms(arguments.rounds, arguments.seconds, peers, arguments.mix, arguments.baseline)
    figures = {
        name: medians([measure(name, terms, quiet=arguments.json) for _ in range(arguments.starts)]) for name in chosen
    }
    if arguments.json:
        print(json.dumps({name: [each.plain() for each in found] for name, found in figures.items()}, indent=2))
    else:
        print(HEADING)
        for found in figures.values():
            print("\n".join(each.line() for each in found))
        if arguments.starts > 1:
            print(f"\n# lowest and highest of {arguments.starts} starts")
            print(spreads(each for found in figures.values() for each in found))
    return int(any(each.short for found in figures.values() for each in found))


def measure(name: str, terms: Terms, *, quiet: bool) -> list[Figure]:
    """One measurement with programs and files of its own."""
    say = partial(print, file=sys.stderr if quiet else sys.stdout, flush=True)
    with tempfile.TemporaryDirectory(prefix="meshd-bench-") as folder:
        lab = Lab(terms, Path(folder), say)
        try:
            return MEASUREMENTS[name](lab)
        finally:
            lab.close()


if __name__ == "__main__":
    sys.exit(main())
