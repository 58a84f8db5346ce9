"""Chromium browses a Vite application through a gateway with Envoy, while its versions start as processes."""

from __future__ import annotations

import shlex
import sys
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from tests.support.builders.resources import http_gateway, joined, resource, route_to
from tests.support.servers.envoy import envoy_path
from tests.support.sites.builds import PYTHON, SERVERS, build_site
from tests.support.sites.releases import browse
from tests.support.system.namespaces import alone_with
from tests.support.system.programs import environment, run_command, running, until

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.timeout(1500)]

# Browsers send no Sec-Fetch headers to this address.
ADDRESS = "192.0.2.1"
URL = f"http://{ADDRESS}/"
CONFIG = joined(
    http_gateway("web"),
    route_to("shop", ADDRESS, "shop", gateway="web", port=80),
    resource("Rollout", "shop", "{stable: v1, stepDuration: 10s, manualStart: true}"),
)


def test_a_good_and_a_bad_release(tmp_path):
    def attempt(command, timeout=300):
        return run_command(["sh", "-c", command], timeout=timeout, env=environment(tmp_path))

    def start(*arguments):
        stack.enter_context(running(tmp_path, *arguments))

    def start_version(version, offset):
        server = SERVERS["vite"].format(port=8000 + offset, directory=tmp_path / "site" / version)
        flags = f"--service shop --version {version} --upstream :{8000 + offset} --port-offset {offset}"
        start("run", *flags.split(), "--", PYTHON, *server.split())

    envoy = envoy_path()
    build_site("vite", tmp_path / "site")
    (tmp_path / "store").mkdir()
    (tmp_path / "store/site.yaml").write_text(CONFIG)
    rollout, machine = shlex.join([sys.executable, "-m", "meshd", "rollout"]), SimpleNamespace(attempt=attempt)
    release = f"{rollout} start shop; {rollout} status shop --wait"
    with alone_with(ADDRESS), ExitStack() as stack:
        start("control", "--store", str(tmp_path / "store"))
        until(lambda: attempt("curl --fail http://127.0.0.1:15014/ready").returncode == 0)
        start("gateway", "--envoy", envoy, "--port-offset", "100")
        start_version("v1", 200)
        start_version("v2", 300)
        until(lambda: "<title>v1" in attempt(f"curl {URL}").stdout)
        until(lambda: "v2 is held" in attempt(f"{rollout} status shop").stdout)
        browse(machine, URL, release, "v2 was promoted", ["v1 v2"])
        start_version("bad", 400)
        until(lambda: "bad is held" in attempt(f"{rollout} status shop").stdout)
        browse(machine, URL, release, "bad was rolled back", ["v2", "v2 bad v2"])
