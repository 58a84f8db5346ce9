"""The shipped Compose file mounts ./mesh, which Git and deployment scripts delete and create again."""

import pytest

from tests.support.servers.docker import reason_against, started
from tests.support.servers.node import RELEASE
from tests.support.system.store_scenario import FUNCTIONS

REASON = reason_against(RELEASE)
pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(900),
    pytest.mark.skipif(bool(REASON), reason=REASON),
]

SHELL = FUNCTIONS + 'STORE=mesh; meshd() { docker compose exec -T mesh meshd "$@"; }\n'
PULL = "git pull -q --ff-only ./origin"


def test_a_replaced_store_loses_no_policy(tmp_path):
    with started(tmp_path, RELEASE) as engine:
        engine.run(f"{SHELL} rm .env; cp deploy/compose.yaml .; release 1.yaml a; git init -q -b main; {PULL}")
        engine.run("echo COMPOSE_PROJECT_NAME=store >.env; docker compose up --detach mesh")
        engine.until(f"{SHELL} policies", "^p-a$")
        for change, before, after in (
            (f"release 2.yaml a b; {PULL}", "p-a", "p-a p-b"),
            ("release 3.yaml a b c; rm -r mesh; cp -r origin/mesh .", "p-a p-b", "p-a p-b p-c"),
        ):
            engine.run(SHELL + change)
            engine.until(f"{SHELL} ! meshd check 2>&1", r"restart\s+the\s+container")
            assert engine.run(f"{SHELL} policies").strip() == before
            engine.run("docker compose restart mesh")
            engine.until(f"{SHELL} policies", f"^{after}$")
        assert "a policy was removed" not in engine.run("docker compose logs mesh 2>&1")
