"""``python -m benchmarks.delegation``: the CPU time of a request with ``--envoy``, with and without a call to meshd.

A Password, a shared RateLimit and a Python filter cover ``/api/*``. The requests for ``/`` are not covered.
"""

from __future__ import annotations

import argparse
import base64
import re
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path
from statistics import median

from benchmarks.figures import Sample
from benchmarks.lab import Lab, Terms, process_seconds
from benchmarks.load import Door, h2load, wrk
from benchmarks.targets import Gateway, backend, program, variant

CLIENTS = 16
MODERATE_RATE = 20
"""Requests a second of each client."""
LOGIN = "authorization: Basic " + base64.b64encode(b"admin:a-long-random-password").decode()
FILTER = "def adapter(request):\n    return None\n"
POLICY = """
---
apiVersion: meshd.dev/v1
kind: {}
metadata: {{name: bench, namespace: istio-system}}
spec: {{selector: {{matchLabels: {{istio: ingressgateway}}}}, {}}}
"""
SCOPE = "to: [{operation: {paths: [/api/*]}}]"
POLICIES = (
    POLICY.format("Password", f'{SCOPE}, users: ["admin:$2b$10$W.0i1IYfTTkww05VOSN82uucof/DfMEaVaOU5xG/whB2kDsO2Ljxm"]')
    + POLICY.format("RateLimit", f"shared: true, limits: [{{requests: 1000000, per: second, {SCOPE}}}]")
    + POLICY.format("Adapter", f"{SCOPE}, file: bench.py")
)
AUTHORIZER = """\
          - name: envoy.filters.http.ext_authz
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.ext_authz.v3.ExtAuthz
              allowed_headers: {patterns: [{safe_regex: {regex: ".*"}}]}
              http_service: {server_uri: {uri: "http://meshd", cluster: meshd, timeout: 2s}}
"""
AUTHORIZER_CLUSTER = """\
  - name: meshd
    load_assignment:
      cluster_name: meshd
      endpoints: [{lb_endpoints: [{endpoint: {address: {socket_address: {address: 127.0.0.1, port_value: %d}}}}]}]
"""
FIRST_OTHER_FILTER = "          - name: envoy.filters.http.fault\n"


def _door(path: str, *gateways: Gateway) -> Door:
    pids = tuple(gateway.pids[0] for gateway in gateways)
    return Door(gateways[0].door.url.removesuffix("/") + path, pids, (LOGIN,))


def _doors(lab: Lab, baseline: Path | None) -> dict[str, Door]:
    (lab.folder / "bench.py").write_text(FILTER)
    start = partial(variant, lab, port=backend(lab))
    adapters = ["--adapters", str(lab.folder)]
    with_envoy = ["--envoy", program("envoy"), "--workers", "1"]

    def meshd(label: str, policies: str, flags: list[str], package: Path | None = None) -> Gateway:
        prefix = [] if package is None else ["env", f"PYTHONPATH={package}"]
        return start("meshd", label, change=lambda text: text + policies, by=lambda command: prefix + command + flags)

    def only_deciding(text: str) -> str:
        text = re.sub(r"    timeout: 15s\n(?:    .*\n)+", "    directResponse: {status: 200}\n", text)
        return text + POLICIES

    authorizer = start("meshd", "authorizer", change=only_deciding, by=lambda command: command + adapters)

    def asking(text: str) -> str:
        text = text.replace(FIRST_OTHER_FILTER, AUTHORIZER + FIRST_OTHER_FILTER)
        return text + AUTHORIZER_CLUSTER % authorizer.ports["http"]

    with_policies = meshd("with policies", POLICIES, with_envoy + adapters)
    doors = {
        "bare Envoy": _door("/api/a", start("envoy", "bare")),
        "bare Envoy, ext_authz to a gateway": _door("/api/a", start("envoy", "asking", change=asking), authorizer),
        "meshd's own proxy, covered": _door("/api/a", meshd("own", POLICIES, adapters)),
        "--envoy, covered": _door("/api/a", with_policies),
        "--envoy, not covered": _door("/", with_policies),
        "--envoy, no such policies": _door("/", meshd("without policies", "", with_envoy)),
    }
    if baseline is not None:
        doors["baseline, not covered"] = _door("/", meshd("baseline with", POLICIES, with_envoy, baseline))
        doors["baseline, no such policies"] = _door("/", meshd("baseline without", "", with_envoy, baseline))
    return doors


def _print_costs(lab: Lab, title: str, doors: dict[str, Door], load: Callable[[Door], Sample]) -> None:
    samples = lab.interleaved(doors, load)
    print(f"\n{title}\n{'':40}{'µs':>8}{'/ bare':>8}{'errors':>8}")
    for name, rounds in samples.items():
        cost = median(1e6 / each.per_cpu for each in rounds)
        ratio = median(bare.per_cpu / each.per_cpu for each, bare in zip(rounds, samples["bare Envoy"], strict=True))
        print(f"{name:40}{cost:8.0f}{ratio:8.2f}{sum(each.errors for each in rounds):8}")


def main() -> None:
    """The proxies take turns, and each shares one CPU with its Envoy."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.delegation", description=__doc__)
    parser.add_argument("--baseline", type=Path, help="a directory with the package of another release")
    parser.add_argument("--only", default="", help="a regular expression for the names of the rows")
    parser.add_argument("--rounds", type=int, default=5)
    arguments = parser.parse_args()
    if not program("wrk"):
        raise SystemExit("wrk is not installed")
    with tempfile.TemporaryDirectory() as folder:
        lab = Lab(Terms(arguments.rounds), Path(folder), print)
        try:
            doors = _doors(lab, arguments.baseline)
            covered = doors["--envoy, covered"]
            doors = {
                name: door for name, door in doors.items() if name == "bare Envoy" or re.search(arguments.only, name)
            }
            _print_costs(lab, "saturated", doors, partial(wrk, connections=CLIENTS, seconds=1))
            before = process_seconds(covered.pids[0])
            requests = wrk(covered, connections=CLIENTS, seconds=3).done
            rate = requests / (process_seconds(covered.pids[0]) - before)
            print(f"the supervisor decides {rate:.0f} requests in a second of CPU time")
            options = ("--h1", f"-c{CLIENTS}", "-m1", f"--rps={MODERATE_RATE}")
            moderate = partial(h2load, log=lab.folder / "times", seconds=2, options=options)
            _print_costs(lab, f"{CLIENTS * MODERATE_RATE} requests a second", doors, moderate)
        finally:
            lab.close()


if __name__ == "__main__":
    main()
