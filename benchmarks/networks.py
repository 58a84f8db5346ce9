"""``python -m benchmarks.networks [INSTANCES]``: a real sidecar's memory for local instances, and for remote ones."""

from __future__ import annotations

import sys
import tempfile
from pathlib import Path

from tests.support.builders.configurations import WEB_SERVICE, mesh_networks, web_entry
from tests.support.mesh.networks import EAST_WEST, NETWORK
from tests.support.system.http import get
from tests.support.system.programs import FREE_PORTS, ONLY_ADMIN, QUIET, resident_kib, running, running_control


def measure_caller(home: Path, network: str, count: int) -> float:
    """The resident MiB of a sidecar in this network. It calls no instance."""
    flags = ("--service", network, "--label", f"{NETWORK}={network}")
    with running(home, "sidecar", *FREE_PORTS, *ONLY_ADMIN, *flags) as sidecar:
        admin = sidecar.wait_for(r"INFO ready .*admin=(\S+)")[1]
        resident = resident_kib(sidecar.process.pid) / 1024
        assert get(f"http://{admin}/clusters").count(":80::health_flags") == count
        return resident


def main(count: int) -> None:
    """Print both figures and their ratio."""
    gateways = [{"address": f"127.0.0.{number}", "port": 15443} for number in (1, 2)]
    config = WEB_SERVICE + mesh_networks(west={"gateways": gateways})
    for number in range(count):
        address = f"10.2.{number // 250}.{number % 250 + 1}"
        config += web_entry(f"web-{number}", address, "serviceAccount: web, network: west")
    flags = ("--label", "istio=eastwestgateway", "--label", f"{NETWORK}=west", "--port", "15443=127.0.0.1:0")
    with tempfile.TemporaryDirectory() as directory:
        home = Path(directory)
        with (
            running_control(home, config=f"{config}\n---{EAST_WEST}"),
            running(home, "gateway", *QUIET, *flags) as gateway,
        ):
            gateway.wait_for("INFO ready")
            local = measure_caller(home, "west", count)
            remote = measure_caller(home, "east", count)
    print(f"{count} instances: local {local:.1f} MiB, remote {remote:.1f} MiB, ratio {remote / local:.2f}")


if __name__ == "__main__":
    main(int(sys.argv[1]) if len(sys.argv) > 1 else 1000)
