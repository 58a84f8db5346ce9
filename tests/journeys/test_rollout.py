"""docs/traffic/canary.md with real processes under steady requests: on two machines, and with two control planes."""

from __future__ import annotations

import json
from contextlib import ExitStack

import pytest

from tests.journeys.test_join_machines import CALL, play
from tests.journeys.test_replicas import proxy, sites
from tests.support.mesh.control_client import audit_lines
from tests.support.servers.etcd import needs_etcd
from tests.support.system.http import Load, application
from tests.support.system.machines import STATE
from tests.support.system.pages import example
from tests.support.system.ports import free_port
from tests.support.system.programs import finished, until

__all__ = ["sites"]

pytestmark = [pytest.mark.slow, pytest.mark.undisturbed(reason="it starts and kills its programs itself")]

# A busy machine delays one process more than another.
QUICK = "steps: [50], stepDuration: 2s, maxErrorIncrease: 30, maxLatencyFactor: 1000"
ONLY_PROXY = "--admin off --health off --stats off"


def rollout(service, settings):
    return example("traffic/canary.md", "kind: Rollout").replace("service: shop", settings).replace("shop", service)


def test_a_good_and_a_bad_release_on_two_machines(machines):
    first, second = machines
    play(first, second)
    (first.home / "rollout.yaml").write_text(rollout("reviews", QUICK))
    first.run(
        "meshd apply -f rollout.yaml >/dev/null && meshd rollout status reviews",
        "reviews: the version without a label is stable",
    )
    first.start(f"for i in $(seq 6000); do {CALL} >/dev/null; sleep 0.05; done")

    def release(version, port, application):
        second.start(f"exec python {application}")
        ports = f"--upstream :{port} --inbound :{port + 1000} --outbound 127.0.0.1:{port + 2000} {ONLY_PROXY}"
        second.start(f"exec meshd sidecar --service reviews --version {version} {ports}")
        return first.output(f"meshd rollout status reviews --wait --version {version} --timeout 100s 2>&1; echo $?")

    text = release("v2", 8082, "examples/quickstart/hello.py 8082 Welcome")
    assert "v2 was promoted" in text
    assert text.endswith("\n0\n"), text
    # It responds to every request with 501.
    broken = "from http.server import *; HTTPServer(('127.0.0.1', 8083), BaseHTTPRequestHandler).serve_forever()"
    text = release("v3", 8083, f'-c "{broken}"')
    assert "v3 was rolled back to v2" in text
    assert text.endswith("\n1\n"), text
    first.run(f"for i in $(seq 10); do {CALL} | cut -d , -f 1; done | uniq", "Welcome")
    first.run("meshd backup mesh.tar.gz >/dev/null && tar -tf mesh.tar.gz | grep -c rollouts/.*json", "1")


@needs_etcd
def test_another_control_plane_continues(sites, tmp_path):
    both = sorted(sites[:2], key=lambda each: str(each.port))
    deciding, other = both
    outbound = free_port()

    def status(site):
        code, text = finished(site.home, "rollout", "status", "-o", "json")
        return next(iter(json.loads(text)), {}) if code == 0 and text.startswith("[") else {}

    def start(stack, version, code):
        port = free_port()
        stack.enter_context(application(port=port, text=version, status=code))
        flags = ("--upstream", f":{port}", "--inbound", f"127.0.0.1:{free_port()}", "--outbound", "127.0.0.1:0")
        proxy(stack, tmp_path / version, both, other.token("shop"), "--service", "shop", "--version", version, *flags)

    with ExitStack() as stack:
        first = deciding.start(stack)
        other.start(stack)
        (other.home / "rollout.yaml").write_text(rollout("shop", "steps: [50], stable: v1"))
        assert finished(other.home, "apply", "-f", "rollout.yaml")[0] == 0
        start(stack, "v1", 200)
        proxy(
            stack,
            tmp_path / "client",
            both,
            other.token("client"),
            "--service",
            "client",
            "--outbound",
            f"127.0.0.1:{outbound}",
        )
        start(stack, "v2", 500)
        until(lambda: status(other).get("percent") == 50)
        first.kill()
        with Load(f"127.0.0.1:{outbound}", "http://shop/", pause=0.1):
            until(lambda: status(other).get("phase") == "failed")
        assert finished(other.home, "rollout", "retry", "shop")[0] == 0
        assert finished(other.home, "rollout", "abort", "shop")[0] == 0
        deciding.start(stack)
        until(lambda: status(deciding).get("cause") == "operator")
    events = [each for each in audit_lines(other.home / STATE) if each["event"] == "rollout"]
    expected = [("stable", False), ("progressing", False), ("failed", False), ("progressing", True), ("failed", True)]
    assert [(each["phase"], "by" in each) for each in events] == expected
