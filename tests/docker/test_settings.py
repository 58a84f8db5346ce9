"""The settings of the control plane and of running proxies in Compose, with the resources of the manual."""

import re
from datetime import UTC, datetime, timedelta

import pytest

from tests.support.builders.resources import resource
from tests.support.servers.docker import LAPTOP, log_in, reason_against, started
from tests.support.servers.node import RELEASE
from tests.support.system.paths import ROOT

REASON = reason_against(RELEASE)
pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(900),
    pytest.mark.skipif(bool(REASON), reason=REASON),
]

SHOP = """
services:
  worker:
    image: busybox:local
    command: sh -c "echo Hello >/tmp/index.html; exec httpd -f -h /tmp"
    init: true
    labels: {sidecar.istio.io/inject: "true", meshd.dev/host: shop.localhost}
"""
SETTINGS = (
    "COMPOSE_PROJECT_NAME=meshd\nMESHD_ADDRESS=10.200.0.1\nMESHD_CONTROL_CERTIFICATE_TTL=14d\nMESHD_LISTS=./lists\n"
)
PROXY_LOG = "docker logs meshd-mesh-proxy-shop 2>&1"
STATUS = "curl --silent --output /dev/null --write-out '%{http_code}' http://shop.localhost/"
MANY_HEADERS = "$(for n in $(seq 120); do echo --header x$n:a; done)"


def hours_left(engine):
    expiry = re.findall(r"certificate obtained.*not_after=(\S+)", engine.run(PROXY_LOG))[-1]
    return round((datetime.fromisoformat(expiry) - datetime.now(UTC)) / timedelta(hours=1))


def test_settings_need_no_restart_of_a_container(tmp_path):
    for_mesh, for_worker = re.findall(
        r"```yaml.*?\n(.*?)```", (ROOT / "docs/operate/settings.md").read_text(), re.DOTALL
    )
    with started(tmp_path, RELEASE) as engine:
        engine.run("umask 022; cat >.env; mkdir -p lists; echo 192.0.2.1 >lists/blocked.txt", SETTINGS)
        engine.run("mv deploy/compose.yaml .; docker compose up --detach --wait")
        log_in(engine)
        engine.run("mkdir shop; cd shop; cat >compose.yaml; docker compose up --detach", SHOP)
        engine.until(STATUS, "200")
        assert engine.run(f"{STATUS} {MANY_HEADERS}") == "431"
        assert hours_left(engine) == 14 * 24
        started_at = "docker inspect --format '{{.State.StartedAt}}' meshd-mesh-gateway meshd-mesh-proxy-shop"
        before = engine.run(started_at)

        engine.run(f"{LAPTOP} apply --wait -f -", for_mesh.replace("max-head=96k", "max-headers=500"))
        engine.run(f"{LAPTOP} apply --wait -f -", for_worker)
        engine.until(f"{STATUS} {MANY_HEADERS}", "200")
        engine.until(f"{PROXY_LOG} | grep --count 'certificate obtained'", "^2$")
        assert hours_left(engine) == 1
        engine.until(f"{STATUS} >/dev/null; docker exec shop-worker-1 wget -qO- http://worker/; {PROXY_LOG}", " DEBUG ")
        assert " DEBUG " not in engine.run("docker logs meshd-mesh-gateway 2>&1")

        blocked = "{selector: {matchLabels: {app: worker}}, action: DENY, file: blocked.txt}"
        engine.run(f"{LAPTOP} apply --wait -f -", resource("AccessList", "a", blocked, namespace="shop"))
        assert engine.run(STATUS) == "200"
        engine.run("echo 0.0.0.0/0 >>lists/blocked.txt")
        engine.until(STATUS, "403")
        assert engine.run(started_at) == before


def test_the_env_file_has_the_defaults_of_proxies(tmp_path):
    variables = (
        "MESHD_GATEWAY_LIMIT=max-headers=500\nMESHD_SIDECAR_LIMIT=max-headers=500\nMESHD_SIDECAR_LOG_LEVEL=debug\n"
    )
    with started(tmp_path, RELEASE) as engine:
        engine.run("umask 022; cat >.env; mkdir -p lists", SETTINGS)
        engine.run("mv deploy/compose.yaml .; docker compose up --detach --wait")
        log_in(engine)
        engine.run("mkdir shop; cd shop; cat >compose.yaml; docker compose up --detach", SHOP)
        engine.until(f"{STATUS} {MANY_HEADERS}", "431")

        engine.run("cat >>.env; docker compose up --detach --wait; docker restart shop-worker-1", variables)
        engine.until(f"{STATUS} {MANY_HEADERS}", "200")
        engine.until(f"{STATUS} >/dev/null; docker exec shop-worker-1 wget -qO- http://worker/; {PROXY_LOG}", " DEBUG ")
        assert " DEBUG " not in engine.run("docker logs meshd-mesh-gateway 2>&1")

        lower = "{environmentVariables: {MESHD_GATEWAY_LIMIT: max-headers=100}}"
        config = resource("ProxyConfig", "mesh", lower, namespace="istio-system", api="networking.istio.io/v1beta1")
        engine.run(f"{LAPTOP} apply --wait -f -", config)
        engine.until(f"{STATUS} {MANY_HEADERS}", "431")
