"""The steps of docs/install/upgrade.md for Compose, with the image and the Compose file of an earlier release."""

from __future__ import annotations

import json
import re

import pytest

from meshd import __version__
from tests.support.builders.resources import resource
from tests.support.servers.docker import commands_of, reason_against, started
from tests.support.servers.node import RELEASE
from tests.support.system.canary import canary_release
from tests.support.system.canary_scenario import PERCENT
from tests.support.system.pages import example
from tests.support.system.releases import LAST_COMMIT, LAST_VERSION, built

REASON = reason_against(RELEASE)
pytestmark = [pytest.mark.long, pytest.mark.timeout(1800), pytest.mark.skipif(bool(REASON), reason=REASON)]

PROJECT = """
x-client: &client
  image: busybox:local
  init: true
  command: [sh, -c, "while sleep 0.3; do timeout 60 wget -qO- http://shop/ || echo failed; done"]
services:
  shop:
    image: busybox:local
    init: true
    command: [sh, -c, "echo shop >/tmp/index.html; exec httpd -f -h /tmp"]
    labels: {sidecar.istio.io/inject: "true", meshd.dev/host: shop.localhost}
  client: {<<: *client, labels: {sidecar.istio.io/inject: "true"}}
  intruder: *client
"""
MESHD = "docker compose exec -T mesh meshd"
CALLS = "docker logs store-client-1 2>/dev/null"


def switch(engine, release):
    engine.run(f"cp {release.resolve()}/compose.yaml deploy/; docker compose up --detach")


def assert_versions(engine, **versions):
    for name, version in versions.items():
        engine.until(f"docker exec store-{name.replace('_', '-')} meshd version", rf"\Ameshd {version}")


def assert_runs(engine, **versions):
    """These containers have these versions, and requests succeed."""
    assert_versions(engine, **versions)
    engine.until("curl --silent --max-time 60 http://shop.localhost/", "^shop$")
    engine.until(f"{CALLS} --since $(date +%s) --follow | head -n 1 || true", "^shop$")
    engine.until(f"{MESHD} check", "4 proxies, all connected")


def test_an_upgrade_interrupts_no_call_between_services_and_can_be_undone(tmp_path):
    earlier, old, new = built(LAST_COMMIT, "image"), LAST_VERSION, __version__
    with started(tmp_path, RELEASE) as engine:
        engine.run(f"docker load --input {earlier}/*.tar; cat >compose.yaml", PROJECT)
        engine.run("umask 022; cat >mesh/strict.yaml", example("install/compose.md", "PeerAuthentication"))
        engine.run(f"cp {earlier}/compose.yaml deploy/; docker compose up --detach mesh")
        root = engine.until(f"{MESHD} ca show --pem", "BEGIN")
        switch(engine, earlier)
        assert_runs(engine, mesh_gateway=old)
        before = engine.run(CALLS)

        switch(engine, RELEASE)
        assert_runs(engine, mesh_1=new, mesh_agent_1=new, mesh_gateway=new, shop_1_sidecar=old, client_1_sidecar=old)
        assert set(engine.run(CALLS).removeprefix(before).split()) == {"shop"}
        engine.run("docker restart store-shop-1")
        assert_runs(engine, mesh_proxy_store=new, client_1_sidecar=old)

        rules = "{action: DENY, rules: [{to: [{operation: {paths: [/closed]}}]}]}"
        engine.run(f"{MESHD} apply -f - -n store --wait", resource("AuthorizationPolicy", "closed", rules))
        engine.run('sudo() { "$@"; }\n' + commands_of("install/upgrade.md", "0-applied"))
        switch(engine, earlier)
        assert_runs(engine, mesh_1=old, mesh_agent_1=old, mesh_gateway=old, shop_1_sidecar=old)
        engine.until("curl --silent --write-out '%{http_code}' http://shop.localhost/closed", "403$")
        assert engine.run(f"{MESHD} ca show --pem") == root
        assert set(engine.run("docker logs store-intruder-1 2>/dev/null").split()) == {"failed"}

        switch(engine, RELEASE)
        assert_runs(engine, mesh_gateway=new)
        engine.run("docker compose down")
        engine.until("docker ps --all --quiet", r"\A\Z")
        assert "meshd" not in engine.run("iptables-save; ip6tables-save; nft list tables").lower()


def reviews(version, replicas):
    labels = {"sidecar.istio.io/inject": "true", "meshd.dev/service": "reviews", "meshd.dev/host": "reviews.localhost"}
    return {
        "image": "busybox:local",
        "init": True,
        "command": ["sh", "-c", f"echo {version} >/tmp/index.html; exec httpd -f -h /tmp"],
        "labels": labels | {"meshd.dev/namespace": "shop", "meshd.dev/ports": "80/http", "version": version},
        "scale": replicas,
    }


def test_a_canary_release_continues_through_an_upgrade_and_a_rollback(tmp_path):
    earlier = built(LAST_COMMIT, "image")
    services = {"v1": reviews("v1", 2), "v2": reviews("v2", 1), "v3": reviews("v3", 2)}
    variables = {"MESHD": MESHD, "APPLY": "umask 022; cat >mesh/rollout.yaml", "URL": "http://reviews.localhost/"}
    with started(tmp_path, RELEASE) as engine:

        def wait_mesh(version):
            assert_versions(engine, mesh_1=version, mesh_agent_1=version, mesh_gateway=version)
            engine.until(f"curl --silent --fail --max-time 60 {variables['URL']}")
            engine.until(f"{MESHD} check", "7 proxies, all connected")

        engine.run(f"docker load --input {earlier}/*.tar; cat >compose.yaml", json.dumps({"services": services}))
        switch(engine, earlier)
        wait_mesh(LAST_VERSION)
        with canary_release(engine, NAMESPACE="shop", **variables) as check:
            switch(engine, RELEASE)
            wait_mesh(__version__)
            check("gateway-replaced")

            # A new sidecar starts no release.
            engine.run("docker restart store-v1-1 store-v3-1; docker compose up --detach --force-recreate v2")
            assert_versions(engine, mesh_proxy_shop=__version__)
            wait_mesh(__version__)
            engine.until(f"{MESHD} rollout status reviews --namespace shop", f"v3 gets {PERCENT}%")
            check("instance-stopped")

            switch(engine, earlier)
            engine.run(commands_of("install/upgrade.md", "role=proxy"))
            assert_versions(engine, v1_1_sidecar=LAST_VERSION, v2_1_sidecar=LAST_VERSION, v3_1_sidecar=LAST_VERSION)
            wait_mesh(LAST_VERSION)
            check("sidecars-replaced")


def site(name, version, page="index.html"):
    labels = {"sidecar.istio.io/inject": "true", "meshd.dev/host": f"{name}.localhost", "meshd.dev/ports": "80/http"}
    return {
        "image": "busybox:local",
        "init": True,
        "command": ["sh", "-c", f"echo {version} >/tmp/{page}; exec httpd -f -h /tmp"],
        "labels": labels | {"meshd.dev/rollout": "true", "version": version},
    }


def test_the_new_command_finishes_the_deployments_that_the_old_one_has_begun(tmp_path):
    earlier = built(LAST_COMMIT, "image")
    export = commands_of("install/upgrade.md", "meshd-export").replace("sudo ", "").replace("/usr/local", "local")
    deploy = "../local/bin/meshd rollout deploy web"
    # On a busy machine, latency says nothing about a version.
    spec = "{steps: [50], stepDuration: 2s, maxLatencyFactor: 1000}"
    with started(tmp_path, RELEASE) as engine:

        def install(release):
            engine.run(f"cp {release.resolve()}/compose.yaml meshd; cd meshd; docker compose up --detach --wait")
            engine.run(export)

        def write_project(name, *arguments):
            engine.run(f"cat >{name}/compose.yaml", json.dumps({"services": {"web": site(name, *arguments)}}))

        engine.run(f"docker load --input {earlier}/*.tar; rm .env; mkdir -m 755 meshd meshd/mesh good bad local")
        install(earlier)
        for name, page in (("good", "index.html"), ("bad", "misplaced.html")):
            engine.run(f"umask 022; cat >meshd/mesh/{name}.yaml", resource("Rollout", "web", spec, namespace=name))
            write_project(name, "v1")
            engine.run(f"cd {name}; {deploy}")
            write_project(name, "v2", page)
            # Without requests, there is no verdict.
            engine.run(f"cd {name}; {deploy} >log 2>&1 & until grep -q 'v2 gets' log; do sleep 1; done; kill -9 $!")

        install(RELEASE)
        assert engine.run("local/bin/meshd version").startswith(f"meshd {__version__}")
        for name, code, verdict, version in (
            ("good", 0, "v2 was promoted", "v2"),
            ("bad", 1, "v2 was rolled back", "v1"),
        ):
            done = engine.attempt(f"cd {name}; {deploy} --probe / 2>&1", timeout=400)
            assert (done.returncode, verdict in done.stdout) == (code, True), done.stdout
            containers = engine.run(f"docker ps --all --filter name={name}- --format '{{{{.Names}}}}' | sort")
            assert re.fullmatch(rf"({name}-web-\d+)\n(\1-sidecar\n)?", containers)
            assert engine.run(f"curl --silent --max-time 60 http://{name}.localhost/") == f"{version}\n"
