"""``python -m benchmarks.envoy_cost BASELINE``: Envoy's own CPU time for a request and for a change, beside another release.

A gateway has 200 sites, each with a service. The releases take turns, and each ratio is the median of the rounds.
"""

from __future__ import annotations

import argparse
import signal
import tempfile
import time
from collections.abc import Callable
from functools import partial
from http.client import HTTPConnection
from os import kill
from pathlib import Path
from statistics import median

import attrs

from benchmarks.lab import PATIENCE, Lab, Terms, process_seconds, tree
from benchmarks.load import Door, wrk
from benchmarks.targets import backend, program, variant

SITES = 200
REQUEST_ROUNDS = 5
"""For each round of changes."""
QUIET_SECONDS = 0.3
"""Envoy removes the old resources after the new ones work."""
SITE = """
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {{name: {name}}}
spec:
  hosts: [{name}.example]
  gateways: [bench]
  http: [{{match: [{{uri: {{prefix: {prefix}}}}}], route: [{{destination: {{host: {name}.internal}}}}]}}]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {{name: {name}}}
spec:
  hosts: [{name}.internal]
  resolution: STATIC
  ports: [{{number: 80, name: http, protocol: HTTP, targetPort: {port}}}]
  endpoints: [{{address: 127.0.0.1}}]
"""
DENIAL = """
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {{name: denial, namespace: istio-system}}
spec: {{action: DENY, rules: [{{to: [{{operation: {{ports: ["8080"], paths: [/api/denied-{policy}]}}}}]}}]}}
"""


@attrs.frozen
class Version:
    """The numbers in the parts that change."""

    route: int = 0
    policy: int = 0
    added_sites: int = 0

    def text(self, port: int, prefix: str) -> str:
        """The sites and the policy. ``prefix`` is the path that the sites serve."""
        sites = [SITE.format(name=f"s{number}", prefix=prefix, port=port) for number in range(SITES)]
        sites += [SITE.format(name=f"added{n}", prefix="/api/", port=port) for n in range(self.added_sites + 1)]
        changing = SITE.format(name="changing", prefix=f"/api/route-{self.route}/", port=port)
        return "".join(sites) + changing + DENIAL.format(policy=self.policy)


CHANGES: dict[str, Callable[[Version], Version]] = {
    "a route": lambda old: attrs.evolve(old, route=old.route + 1),
    "a policy": lambda old: attrs.evolve(old, policy=old.policy + 1),
    "both": lambda old: attrs.evolve(old, route=old.route + 1, policy=old.policy + 1),
    "a new site": lambda old: attrs.evolve(old, added_sites=old.added_sites + 1),
}


class Release:
    """One gateway."""

    def __init__(self, lab: Lab, label: str, port: int, prefix: str, package: Path | None) -> None:
        self._text = partial(Version.text, port=port, prefix=prefix)
        environment = [] if package is None else ["env", f"PYTHONPATH={package}"]
        flags = ["--envoy", program("envoy"), "--workers", "1"]
        first = self._text(Version())
        self._gateway = variant(
            lab,
            "meshd",
            label,
            port,
            change=lambda text: text + first,
            by=lambda command: environment + command + flags,
        )
        self._file = lab.folder / label / "meshd.yaml"
        self._base = self._file.read_text().removesuffix(first)
        self._envoy = tree(self._gateway.pids[0])[-1]

    def request_seconds(self) -> float:
        """The time of one request under full load."""
        return 1 / wrk(Door(self._gateway.door.url, (self._envoy,), ()), connections=16, seconds=1).per_cpu

    def change_seconds(self, version: Version) -> float:
        """The time of one change, with the requests that wait for it."""
        before = process_seconds(self._envoy)
        self._file.with_suffix(".new").write_text(self._base + self._text(version))
        self._file.with_suffix(".new").replace(self._file)
        kill(self._gateway.pids[0], signal.SIGHUP)
        deadline = time.monotonic() + PATIENCE
        while not self._runs(version):
            if time.monotonic() > deadline:
                raise SystemExit("a change has not arrived")
            time.sleep(QUIET_SECONDS)
        time.sleep(QUIET_SECONDS)
        return process_seconds(self._envoy) - before

    def _runs(self, version: Version) -> bool:
        probes = [
            ("changing", f"/api/route-{version.route}/", 200),
            ("changing", f"/api/denied-{version.policy}", 403),
            (f"added{version.added_sites}", "/bytes-elsewhere", 404),
        ]
        return all(self._status(f"{site}.example", path) == status for site, path, status in probes)

    def _status(self, host: str, path: str) -> int:
        connection = HTTPConnection("127.0.0.1", self._gateway.ports["http"], timeout=PATIENCE)
        try:
            connection.request("GET", path, headers={"host": host})
            return connection.getresponse().status
        finally:
            connection.close()


def _print_row(name: str, pairs: list[tuple[float, float]], unit: str, factor: float) -> None:
    present = median(new for new, _ in pairs) * factor
    baseline = median(old for _, old in pairs) * factor
    print(f"{name:14}{present:9.1f} {unit}{baseline:9.1f} {unit}{median(new / old for new, old in pairs):8.2f}")


def main() -> None:
    """Both gateways share one CPU."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.envoy_cost", description=__doc__)
    parser.add_argument("baseline", type=Path, help="a directory with the package of another release")
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--prefix", default="/", help="the paths that each site serves")
    arguments = parser.parse_args()
    if not program("wrk"):
        raise SystemExit("wrk is not installed")
    with tempfile.TemporaryDirectory() as folder:
        lab = Lab(Terms(arguments.rounds), Path(folder), print)
        try:
            port = backend(lab)
            present = Release(lab, "present", port, arguments.prefix, None)
            baseline = Release(lab, "baseline", port, arguments.prefix, arguments.baseline)
            print(f"{'':14}{'present':>12}{'baseline':>12}{'ratio':>8}")
            rounds = range(REQUEST_ROUNDS * arguments.rounds)
            _print_row(
                "a request", [(present.request_seconds(), baseline.request_seconds()) for _ in rounds], "µs", 1e6
            )
            version = Version()
            pairs: dict[str, list[tuple[float, float]]] = {name: [] for name in CHANGES}
            for _ in range(arguments.rounds):
                for name, change in CHANGES.items():
                    version = change(version)
                    pairs[name].append((present.change_seconds(version), baseline.change_seconds(version)))
            for name in CHANGES:
                _print_row(name, pairs[name], "ms", 1e3)
        finally:
            lab.close()


if __name__ == "__main__":
    main()
