"""The recipes for labelled sites on a real engine. Each test continues with the containers of the previous one."""

from __future__ import annotations

import sys

import pytest

from tests.support.builders.resources import resource
from tests.support.servers.docker import follow, reason_against, started
from tests.support.servers.node import RELEASE
from tests.support.system.pages import example

REASON = reason_against(RELEASE)
pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.skipif(bool(REASON), reason=REASON)]

CHECK = "docker exec meshd-mesh-1 meshd check --failure-threshold Warning && echo green"
PASSWORD = r"""
entry="team:{SHA}$(printf %s WORD | openssl sha1 -binary | base64)"
echo "services: {web: {labels: {meshd.dev/password: \"$entry\"}}}" >shop/compose.override.yaml
"""
STATUS = "curl --silent --output /dev/null --write-out '%{http_code} ' http://shop.localhost/"
# The two passwords are tried at different moments, so the old one must come first.
STATUSES = f"{STATUS}; {STATUS} --user team:spring; {STATUS} --user team:summer; echo"


@pytest.fixture(scope="module")
def engine(tmp_path_factory):
    with started(tmp_path_factory.mktemp("recipes"), RELEASE) as engine:
        engine.run("docker tag busybox:local busybox; rm -f .env; mkdir -p -m 755 meshd meshd/mesh shop")
        engine.run("cp deploy/compose.yaml meshd; docker compose --project-directory meshd up --detach --wait")
        engine.run("cat >shop/compose.yaml", example("install/compose.md", "Hello from the shop"))
        engine.run("docker compose --project-directory shop up --detach")
        engine.until("curl --silent http://shop.localhost/", "Hello from the shop")
        yield engine


def test_the_page_works_and_leaves_no_warning(engine):
    follow(engine, "gateway/labelled-sites.md")
    engine.until(CHECK, "green")


def test_one_password_works_at_every_moment_of_its_change(engine):
    rollout = resource("Rollout", "web", "{steps: [50], stepDuration: 2s, maxLatencyFactor: 1000}", namespace="shop")
    engine.run("umask 022; cat >meshd/mesh/rollout.yaml", rollout)
    engine.run(PASSWORD.replace("WORD", "spring") + "docker compose --project-directory shop up --detach")
    engine.until(STATUSES, "^401 200 401")
    engine.run(PASSWORD.replace("WORD", "summer"))
    deploy = f"cd shop; {sys.executable} -m meshd rollout deploy web >&2 || touch ../failed; touch ../done"
    done = engine.attempt(f"({deploy}) & until [ -e done ]; do {STATUSES}; sleep 0.2; done", timeout=600)
    assert not (engine.directory / "failed").exists(), done.stderr
    assert {line.strip() for line in done.stdout.splitlines()} <= {"401 200 401", "401 200 200", "401 401 200"}
    engine.until(STATUSES, "^401 401 200")
    engine.until(CHECK, "green")
