"""One ``meshd rollout deploy`` for a frontend, an API, a worker and a migration."""

from __future__ import annotations

import json

import pytest

from tests.support.servers.docker import commands_of, reason_against, started
from tests.support.servers.node import RELEASE

REASON = reason_against(RELEASE)
pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(900),
    pytest.mark.skipif(bool(REASON), reason=REASON),
]

SERVER = r"""
cd /tmp; mkdir cgi-bin
cat >cgi-bin/index.cgi <<'END'
#!/bin/sh
status=$STATUS
[ -z "$NEEDS" ] || [ "$(timeout 5 wget -qO- http://api/)" -ge "$NEEDS" ] || status=500
printf 'HTTP/1.0 %s Done\r\n\r\n%s' $status $TAG
END
chmod +x cgi-bin/index.cgi; exec httpd -f
"""
LABELS = {"sidecar.istio.io/inject": "true", "meshd.dev/rollout": "true"}
VISITORS = "while sleep 0.1; do curl -s -w ' %{http_code}\\n' http://shop.localhost/; done >calls &"
ROLLOUT = """
apiVersion: meshd.dev/v1
kind: Rollout
metadata: {name: NAME, namespace: shop}
spec: {steps: [50], stepDuration: 2s, maxErrorIncrease: 20, maxLatencyFactor: 1000}
"""


def project(tag, api_status=200):
    def service(script, status=200, needs="", **fields):
        environment = {"TAG": str(tag), "STATUS": str(status), "NEEDS": str(needs)}
        command = ["sh", "-c", script.replace("$", "$$")]
        return {"image": "busybox:local", "init": True, "command": command, "environment": environment} | fields

    migrated = {"migrate": {"condition": "service_completed_successfully"}}
    site = LABELS | {"meshd.dev/host": "shop.localhost"}
    services = {
        "web": service(SERVER, needs=tag, expose=[80], labels=site, depends_on=["api"]),
        "api": service(SERVER, api_status, expose=[80], labels=LABELS, depends_on=migrated),
        # It shares the image of a server, and so its exposed port.
        "worker": service("sleep 1d", expose=[80], labels=LABELS, depends_on=migrated),
        "migrate": service("echo $TAG >>/data/migrations", volumes=["./data:/data"]),
    }
    return json.dumps({"services": services})


@pytest.fixture(scope="module")
def engine(tmp_path_factory):
    with started(tmp_path_factory.mktemp("stack"), RELEASE) as engine:
        engine.run("rm -f .env; mkdir -p -m 755 meshd meshd/mesh shop local; cp deploy/compose.yaml meshd")
        rollouts = "---".join(ROLLOUT.replace("NAME", name) for name in ("web", "api"))
        engine.run("umask 022; cat >meshd/mesh/rollouts.yaml", rollouts)
        engine.run("docker compose --project-directory meshd up --detach --wait")
        install = commands_of("traffic/deploy.md", "meshd-export").replace("sudo ", "").replace("/usr/local", "local")
        engine.run(install.replace("command -v meshd", "command -v local/bin/meshd"))
        engine.run("cd shop; cat >compose.yaml; docker compose up --detach", project(1))
        engine.until("curl --silent --fail http://shop.localhost/")
        yield engine


def deploy(engine, text, services, visitors=VISITORS):
    engine.run("cat >shop/compose.yaml", text)
    command = f"exec 2>&1; PATH=$PWD/local/bin:$PATH; cd shop; {visitors}\nmeshd rollout deploy {services}"
    done = engine.attempt(command, timeout=600)
    print(done.stdout)  # noqa: T201 - for `pytest -s`
    return done


def tags(engine):
    names = engine.run("docker ps --filter label=com.docker.compose.project=shop --format '{{.Names}}'").split()
    containers = sorted(names)
    return [engine.run(f"docker exec {name} sh -c 'echo $TAG'").strip() for name in containers]


def test_the_stack_goes_out_in_the_order_of_its_dependencies(engine):
    done = deploy(engine, project(2), "web worker api")
    assert done.returncode == 0, done.stdout
    assert "worker: updated without a comparison, because it has opened no port" in done.stdout
    assert tags(engine) == ["2", "2", "2"]
    assert set(engine.run("cut -d ' ' -f 2 shop/calls").split()) == {"200"}
    assert engine.run("uniq shop/data/migrations").split() == ["1", "2"]


def test_a_bad_api_stops_the_command(engine):
    done = deploy(engine, project(3, api_status=500), "web worker api")
    assert done.returncode == 1, done.stdout
    assert "not deployed, because api has failed: web, worker" in done.stdout
    assert tags(engine) == ["2", "2", "2"]


def test_a_site_without_visitors_is_probed(engine):
    text = project(2).replace("shop.localhost", "shop.localhost www.shop.localhost")
    done = deploy(engine, text, "web", visitors="")
    assert done.returncode == 0, done.stdout
    assert "the command sends some to its site" in done.stdout
    assert "was promoted" in done.stdout
