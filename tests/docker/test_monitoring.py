"""docs/install/compose-operations.md with a real Prometheus and Alertmanager, and a restore with newer policies.

The tests run in order, and each one continues with the containers of the previous one.
"""

from __future__ import annotations

import json
import re
import shutil

import pytest

from tests.support.servers.alerts import SITE, VISITOR_ALERTS, expiring_certificate, query, wait_firing
from tests.support.servers.docker import IMAGE, commands_of, follow, reason_against, started
from tests.support.servers.node import RELEASE, reason_against_programs

REASON = reason_against(RELEASE) or reason_against_programs(
    {each: each for each in ("prometheus", "prometheus-alertmanager")}
)
pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(900),
    pytest.mark.skipif(bool(REASON), reason=REASON),
]

PAGE = "install/compose-operations.md"
MESH, SHOP = (f"docker compose --project-directory {each}" for each in ("meshd", "shop"))
# The engine has no registry, so the images get the programs of this machine.
IMAGES = r"""
image() {
    tar -ch $2 $(ldd $2 | grep -o '/[^ ]*') /usr/share/prometheus/alertmanager/*.tmpl |
        docker import --change "ENTRYPOINT [\"$2\"]" --change "CMD [$3]" --change "USER 65534" - $1
}
image prom/prometheus /usr/bin/prometheus
image prom/alertmanager /usr/bin/prometheus-alertmanager '"--config.file=/etc/alertmanager/alertmanager.yml", "--storage.path=/dev/shm"'
"""
INJECT = {"sidecar.istio.io/inject": "true"}
WEB = {
    "image": IMAGE,
    "entrypoint": ["python3", "-c", SITE, "", "8080"],
    "init": True,
    "healthcheck": {"disable": True},
    "labels": INJECT | {"meshd.dev/host": "shop.localhost", "meshd.dev/redirect-www": "true"},
}
WORKER = {"image": "busybox:local", "command": "sleep 9999", "init": True, "networks": ["inner"], "labels": INJECT}


@pytest.fixture(scope="module")
def engine(tmp_path_factory):
    directory = tmp_path_factory.mktemp("monitoring")
    with started(directory, RELEASE) as engine:
        engine.run(
            "rm .env; umask 022; mkdir -p meshd/mesh shop; cat >meshd/mesh/old.yaml",
            expiring_certificate("istio-system"),
        )
        shutil.copy(RELEASE / "compose.yaml", directory / "meshd")
        project = {"services": {"web": WEB, "worker": WORKER}, "networks": {"inner": {"internal": True}}}
        (directory / "shop/compose.yaml").write_text(json.dumps(project))
        # With this address, sidecars register as those of other machines do.
        (directory / "meshd/.env").write_text("MESHD_ADDRESS=10.200.0.1\n")
        engine.run(f"{IMAGES}\n{MESH} up --detach --wait; {SHOP} up --detach")
        engine.until("curl -si http://shop.localhost/", "^HTTP/1.1 500")
        yield engine


def test_a_label_redirects_www(engine):
    engine.until("curl -si 'http://www.shop.localhost/a?b'", r"(?s) 308 .*location: http://shop.localhost/a\?b")


def test_the_alerts_about_visitors_fire(engine):
    follow(engine, PAGE, "Start Prometheus and Alertmanager")
    engine.until(query("count(up == 1) == 4"), '"value"')
    shorten = "-i -e 's/for: .*/for: 0s/' -e s/15s/5s/g /data/meshd-alerts.yaml /data/prometheus.yml"
    engine.run(f"docker run --rm -v meshd_prometheus:/data --user 65532 busybox:local sed {shorten}")
    engine.run("docker kill --signal HUP meshd-prometheus-1")
    wait_firing(engine, VISITOR_ALERTS, "curl -s http://shop.localhost/slow")
    engine.until("curl -s http://127.0.0.1:9093/api/v2/alerts", "requests to web.shop.svc.cluster.local fail")
    engine.run("docker pause shop-web-1")
    wait_firing(engine, {"ServiceDown"}, labels='service="web"')
    engine.run(f"docker unpause shop-web-1; {SHOP} stop web")
    wait_firing(engine, {"ServiceGone"})
    engine.run(f"{SHOP} start web")


def test_each_failure_stays_in_the_log_once(engine):
    steps = (
        "VISIT; docker kill shop-web-1; docker start shop-web-1",
        f"VISIT; {SHOP} up --detach --force-recreate web",
        f"{MESH} stop mesh-agent; VISIT; {MESH} up --detach --force-recreate --no-deps mesh-agent",
        "VISIT; docker stop meshd-mesh-gateway",
    )
    search = commands_of(PAGE, "failed.log")
    for number, step in enumerate(steps):
        engine.until("curl -si http://shop.localhost/", "^HTTP/1.1 500")
        engine.run(step.replace("VISIT", f"curl -s http://shop.localhost/pay-{number}"))
        engine.until(search, f"(?s)/pay-{number}.*/pay-{number}")
    found = re.findall(r"Z (\S+) .*/pay-(\d)", engine.run(search))
    assert sorted(found) == [
        (proxy, number) for proxy in ("meshd-mesh-gateway", "shop-web-1-sidecar") for number in "0123"
    ]


def test_a_restore_keeps_newer_policies_and_monitoring_returns(engine):
    show = "docker exec meshd-mesh-1 meshd ca show | grep -o 'sha256:[0-9a-f]*'"
    root = engine.run(show)
    engine.run(f"cd meshd; {commands_of('install/backup.md', 'noclobber')}")
    engine.run(f"{MESH} down --volumes; mv meshd/mesh/old.yaml .")
    restore = f"exec 2>&1; cd meshd; {commands_of('install/backup.md', 'mesh restore')}"
    (unpack,) = re.findall("`(tar .*)`", engine.attempt(restore).stdout)
    engine.run(f"cd meshd; {unpack.replace('FILE', 'meshd-backup.tar.gz')}; mv mesh/old.yaml mesh/new.yaml")
    engine.run("sed -i s/old.test/new.test/ meshd/mesh/new.yaml")
    assert "old.yaml is missing" in engine.run(restore)
    assert engine.run(show) == root
    engine.until("docker exec meshd-mesh-1 meshd get -A -o yaml", "new.test")
    engine.until(query('up{job="meshd-control"} == 1'), '"value"')
    # The sidecars have kept running, so the new agent has written their logs before anything else.
    engine.until("curl -si http://shop.localhost/", "^HTTP/1.1 500")
