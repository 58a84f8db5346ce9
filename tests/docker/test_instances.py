"""The table of ``tests/support/instances/table.py`` on a real engine."""

import json
from functools import partial

import pytest

from tests.support.instances.table import DOCKER, REPLICAS, ROWS, expect_agreement, rollouts
from tests.support.servers.docker import reason_against, started
from tests.support.servers.node import RELEASE

REASON = reason_against(RELEASE)
pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(1200),
    pytest.mark.skipif(bool(REASON), reason=REASON),
]

MESHD = "docker exec store-mesh-1 meshd"
FETCH = "import sys, urllib.request as web; print(web.urlopen(sys.argv[1]).read().decode())"
SERVER = "rm -f /event; httpd -p 8080; until [ -f /event ]; do sleep 1; done; "
FIELDS = {
    "crash": {"restart": "always"},
    "oom-kill": {"command": ["sh", "-c", f"{SERVER} exec tail /dev/zero"], "mem_limit": "16m", "memswap_limit": "16m"},
    "killed-sidecar": {"labels": {"sidecar.istio.io/inject": "true", "meshd.dev/own-proxy": "true"}},
    "reboot": {"restart": "always"},
    "never-ready": {"healthcheck": {"test": "echo no database; false", "interval": "5s", "retries": 2}},
}
EVENTS = """
docker exec store-crash-1 touch /event
docker exec store-oom-kill-1 touch /event
docker compose stop eviction
docker compose up --detach --force-recreate re-creation
docker kill store-killed-sidecar-1-sidecar store-two-killed-1 store-two-killed-2
"""


def service(case):
    return {
        "image": "busybox:local",
        "init": True,
        "command": ["sh", "-c", f"{SERVER} exit 3"],
        "expose": ["8080"],
        "labels": {"sidecar.istio.io/inject": "true"},
        "depends_on": ["mesh-ready"],
        "scale": REPLICAS[case],
    } | FIELDS.get(case, {})


def test_all_readers_agree(tmp_path):
    (tmp_path / "compose.yaml").write_text(json.dumps({"services": {case: service(case) for case in ROWS}}))
    with started(tmp_path, RELEASE) as engine:
        expect = partial(
            expect_agreement,
            DOCKER,
            run=lambda command: engine.until(f"{MESHD} {command} || true", r"\A[\[{]"),
            console=lambda path: engine.run(
                f"docker exec store-mesh-1 python3 -c '{FETCH}' 'http://localhost:15014{path}'"
            ),
            namespace="store",
        )
        engine.run("umask 022; cat >mesh/rollouts.yaml; docker compose up --detach reboot", rollouts("store"))
        expect(["reboot"])
        engine.control("reboot")
        engine.until("docker compose up --detach")
        engine.until(f"{MESHD} status | grep -v never-ready | grep -c ' HEALTHY'", "^[89]|^1\\d")
        engine.run(EVENTS)
        expect(ROWS)
