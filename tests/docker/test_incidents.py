"""``meshd check`` names the containers whose calls got worse, and not their callers."""

import json
import re

import pytest

from tests.support.servers.docker import reason_against, started
from tests.support.servers.incidents import REPLICAS, SERVER, VISITOR, Timeline, expect_three_incidents
from tests.support.servers.node import RELEASE
from tests.support.servers.webhook import PATH, RECEIVER, SEARCH_VISITOR, Webhook, crashing_server

REASON = reason_against(RELEASE)
pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(600),
    pytest.mark.skipif(bool(REASON), reason=REASON),
]


def service(script, **fields):
    return {
        "image": "busybox:local",
        "init": True,
        "command": ["sh", "-c", script.replace("$", "$$")],
        "labels": {"sidecar.istio.io/inject": "true"},
        "depends_on": ["mesh-ready"],
        "restart": "always",
        **fields,
    }


def test_three_incidents_at_once(tmp_path):
    services = {name: service(SERVER, expose=["8080"], scale=count) for name, count in REPLICAS.items()}
    (tmp_path / "compose.yaml").write_text(json.dumps({"services": services | {"visitor": service(VISITOR)}}))
    with started(tmp_path, RELEASE) as engine:
        engine.run("docker compose up --detach")
        expect_three_incidents(
            engine, "docker compose exec -T mesh meshd", lambda name, file: f"docker exec store-{name}-1 touch {file}"
        )


def test_the_facts_of_the_engine_need_no_calls(tmp_path):
    serve = "exec httpd -f -p 8080 -h /tmp"
    fixed = tmp_path / "fixed"
    fixed.mkdir()
    services = {
        "web": service(serve, expose=["8080"]),
        "paused": service(serve, expose=["8080"]),
        "loop": service(f"[ -f /fixed/loop ] || exit 3; {serve}", expose=["8080"], volumes=[f"{fixed}:/fixed"]),
        "hungry": service("exec tail /dev/zero", restart="no", mem_limit="16m", memswap_limit="16m"),
        "closed": service("httpd -f -p 8080 -h /tmp; sleep 900", expose=["8080"]),
    }
    (tmp_path / "compose.yaml").write_text(json.dumps({"services": services}))
    with started(tmp_path, RELEASE) as engine:
        meshd = "docker exec store-mesh-1 meshd"
        engine.run("docker compose up --detach")
        timeline = Timeline(engine, meshd)
        for service_name in ("web", "closed"):
            engine.until(f"{meshd} describe {service_name}", "up for")
        engine.run("docker compose stop paused; docker exec store-closed-1 sh -c 'kill $(pidof httpd)'")
        for command in ("restart web", "up --detach --no-deps --force-recreate web") * 2:
            engine.run(f"docker compose {command}")
            timeline.wait(8)
        timeline.until(lambda: all(map(timeline.of, ("loop", "hungry", "closed"))))
        assert re.search(r"(?s)^error .* crash loop .*no instance works.*exited with code 3", timeline.of("loop"))
        assert re.search(r"(?s)^error .* no instance has worked .*code 137", timeline.of("hungry"))
        assert "no process listens at its ports" in timeline.of("closed")
        others = [line for line in timeline.lines if line["part"] != "incidents" and line["state"] != "ok"]
        assert not re.search("loop|hungry|closed", json.dumps(others))
        assert re.search(r" 0\s+restarts", engine.run(f"{meshd} describe web"))
        assert re.search(r": stopped\s+\(it\s+was\s+stopped\)", engine.run(f"{meshd} describe paused"))

        # Docker's pause grows to a minute.
        timeline.wait(100)
        (fixed / "loop").touch()
        engine.run("docker compose rm --force hungry; docker compose restart closed")
        timeline.until(lambda: not any(map(timeline.of, services)), timeout=300)
        assert timeline.changes == {name: ["begin", "end"] for name in ("loop", "hungry", "closed")}
        assert re.search(r"([5-9]|\d\d)\s+restarts", engine.run(f"{meshd} describe loop"))


@pytest.mark.timeout(900)
def test_a_crash_loop_is_posted_at_its_start_and_at_its_end(tmp_path):
    services = {
        "receiver": service(RECEIVER, labels={}),
        "web": service(SERVER, expose=["8080"]),
        # Docker's pause grows to 25 seconds.
        "search": service(crashing_server(9), expose=["8080"]),
        "visitor": service(SEARCH_VISITOR),
    }
    (tmp_path / "compose.yaml").write_text(json.dumps({"services": services}))
    with started(tmp_path, RELEASE) as engine:
        engine.run(f"echo MESHD_NOTIFY=http://receiver:8080{PATH} >> .env; docker compose up --detach")
        webhook = Webhook(engine, "docker exec store-mesh-1 meshd", lambda name: f"docker exec store-{name}-1")
        webhook.start_crash_loop()
        webhook.expect_end(timeout=400)
        log = engine.run("docker compose logs mesh")
        assert re.findall(r"an incident has (\w+) service=search", log) == ["begun", "ended"], log
        assert PATH not in log
