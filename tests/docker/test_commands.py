"""Each command that starts one service also starts the mesh, with the `include` of docs/install/compose.md."""

from __future__ import annotations

import pytest
import yaml

from tests.support.servers.docker import reason_against, started
from tests.support.servers.node import RELEASE
from tests.support.system.pages import example

REASON = reason_against(RELEASE)
pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.skipif(bool(REASON), reason=REASON)]

# Docker does not close the network `back`. The server responds with the identity of the caller.
OVERRIDE = r"""
services:
  shop:
    image: busybox:local
    init: true
    command: [sh, -c, "wget -qO /work/response http://db:8080/cgi-bin/caller"]
    labels: {meshd.dev/host: ""}
    profiles: [front]
    depends_on: [db]
    networks: [back]
    volumes: ["./work:/work"]
    develop: {watch: [{path: ./deploy, target: /tmp, action: sync}]}
  db:
    image: busybox:local
    init: true
    command: [httpd, -f, -p, "8080", -h, /work]
    expose: ["8080"]
    networks: [back]
    volumes: ["./work:/work"]
networks: {back: {}}
"""
CALLER = '#!/bin/sh\nprintf "Content-Type: text/plain\\r\\n\\r\\ncaller %s" "$HTTP_X_FORWARDED_CLIENT_CERT"\n'
FURTHER_COMMANDS = (
    "$compose up --detach shop",
    "$compose --profile front up --detach",
    "$compose create shop; $compose --profile front start shop",
    "$compose scale shop=1",
    "$compose watch shop &",
)


@pytest.fixture(scope="module")
def engine(tmp_path_factory):
    with started(tmp_path_factory.mktemp("commands"), RELEASE) as running:
        running.run("sed -i /COMPOSE_FILE/d .env; cat >compose.yaml", example("install/compose.md", "include"))
        running.run("cat >compose.override.yaml", OVERRIDE)
        running.run("umask 022; cat >mesh/strict.yaml", example("install/compose.md", "PeerAuthentication"))
        running.run("install -D /dev/stdin work/cgi-bin/caller", CALLER)
        yield running


@pytest.fixture(params=["docker-compose", "debian-compose"])
def compose(engine, request):
    if engine.attempt(f"command -v {request.param}").returncode:
        pytest.skip("needs the Compose of tests/docker/install.sh")
    return request.param


def test_the_included_file_reads_the_policies_and_variables_of_the_project(engine, compose):
    engine.run("echo MESHD_HTTP_PORT=8000 >>.env")
    services = yaml.safe_load(engine.run(f"{compose} config"))["services"]
    assert services["mesh"]["volumes"][0]["source"] == str(engine.directory / "mesh")
    assert services["mesh-agent"]["environment"]["MESHD_AGENT_HTTP_PORT"] == "8000"


@pytest.mark.parametrize("command", ["$compose run --rm -T shop", *FURTHER_COMMANDS])
def test_the_first_call_uses_the_mesh(engine, compose, command):
    engine.run(f"{compose} --profile front down; rm -f work/response")
    engine.run(f"compose={compose}; {command}\nuntil [ -s work/response ]; do sleep 0.2; done")
    assert "URI=spiffe://cluster.local/ns/store/sa/shop" in engine.run("cat work/response")


@pytest.mark.parametrize(
    ("change", "remedy"),
    [
        ("s/^include.*/include: [deploy\\/compose.yaml]/", "project_directory: ."),
        ("s/.mesh-ready./{mesh-agent: {condition: service_healthy}}/", "depends_on: [mesh-ready]"),
    ],
)
def test_a_file_that_gives_no_working_mesh_fails_with_the_remedy(engine, change, remedy):
    engine.run(f"docker compose --profile front down; sed '{change}' compose.yaml >wrong.yaml")
    assert "unhealthy" in engine.run("! docker compose -f wrong.yaml -f compose.override.yaml run --rm -T shop 2>&1")
    assert remedy in engine.run("docker compose logs mesh-agent")


def test_without_the_control_plane_a_call_fails_with_a_hint(engine):
    engine.run("docker compose --profile front down; docker compose run --rm -T shop; docker stop store-mesh-1")
    output = engine.run("! docker compose run --rm -T --no-deps shop wget http://10.200.0.1:9/ 2>&1")
    assert "docker compose up -d mesh" in output


def test_the_engine_never_waits_for_a_paused_agent(engine):
    lookup = "--label sidecar.istio.io/inject=true --network store_back busybox:local cat /etc/resolv.conf"
    engine.run(f"docker compose up --detach db; docker create --name new {lookup}")
    engine.run(f"docker run --name old {lookup}; docker run --rm {lookup}")
    engine.configure({"live-restore": True})
    engine.run("kill -HUP $(cat /run/docker.pid); docker pause store-mesh-agent-1")
    try:
        engine.run("docker start new old; docker restart --timeout 0 new old; docker system df")
        engine.restart_dockerd()
        # Both lookups still wait for a sidecar.
        assert engine.run("docker inspect --format '{{.State.Status}}' new old").split() == ["running"] * 2
        engine.run("docker rm --force old")
    finally:
        engine.attempt("docker unpause store-mesh-agent-1")
    assert engine.run("docker wait new") == "0\n"
