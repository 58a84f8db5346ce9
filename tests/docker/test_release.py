"""The steps of docs/install/compose.md, with the image of a release on a real engine: ``make test-docker``.

The tests run in order, and each one continues with the containers of the previous one. An unlabelled container tries to
call a service during all of them.
"""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

from tests.support.servers.docker import IMAGE, commands_of, reason_against, started
from tests.support.servers.node import RELEASE
from tests.support.system.pages import example

REASON = reason_against(RELEASE) or ("" if Path("/usr/lib/postgresql").is_dir() else "needs postgresql")
pytestmark = [pytest.mark.slow, pytest.mark.skipif(bool(REASON), reason=REASON)]

LABELLED = "docker run --init --label sidecar.istio.io/inject=true"
MESHD = "docker compose exec -T mesh meshd"
CLIENT = f"--no-healthcheck -v $PWD/application.py:/application.py --entrypoint python3 {IMAGE} /application.py"
SERVER = "busybox:local sh -c 'echo secret >/tmp/index.html; exec httpd -f -p 8888 -h /tmp'"
PSQL = "docker compose exec -T shop sh -c '/usr/lib/postgresql/*/bin/psql -At -h db -U shop postgres'"
SHOP = "curl --silent --show-error --fail --max-time 20 --header 'Host: shop.localhost' http://127.0.0.1/"


@pytest.fixture(scope="module")
def engine(tmp_path_factory):
    directory = tmp_path_factory.mktemp("docker")
    for name in ("compose.yaml", "application.py"):
        Path(shutil.copy(Path(__file__).with_name(name), directory)).chmod(0o644)
    with started(directory, RELEASE) as running:
        policy = directory / "mesh/strict.yaml"
        policy.write_text(example("install/compose.md", "PeerAuthentication"))
        policy.chmod(0o644)
        running.run("docker compose up --detach")
        yield running


def instances(count):
    """A command that succeeds if the last 30 calls of the load have reached this number of instances."""
    return f"[ $(docker logs --tail 30 load | sort -u | wc -l) = {count} ]"


def failed_calls(engine):
    results = enumerate(engine.run("docker logs load").splitlines())
    return [(number, result) for number, result in results if not result.startswith("200 ")]


def test_the_first_call_waits_for_the_whole_mesh(engine):
    assert engine.until("docker logs store-shop-1 2>&1", r"\w").startswith("ratings ")


def test_the_database_keeps_its_address_and_sees_no_local_caller(engine):
    engine.until(f"echo 'select inet_client_addr()' | {PSQL}", r"^(172|192)\.")
    # The service ratings has no network in common with it.
    log = "docker logs store-mesh-proxy-store 2>&1 | grep ^ratings/"
    engine.until(f"echo x | docker compose exec -T ratings nc db 5432 || true; {log}", "no Docker network in common")


def test_ping_and_pull_work_as_without_the_mesh(engine):
    engine.run("docker compose pull mesh mesh-agent")
    engine.until(
        "docker compose exec -T shop sh -c 'ping -c1 -W1 db && ping -c1 -W1 intruder && ping -c1 -W1 db.store'"
    )


def test_only_the_labelled_host_is_published_by_a_gateway_without_privileges(engine):
    engine.until(SHOP, "^shop$")
    assert engine.run("curl -s -o /dev/null -w '%{http_code}' --header 'Host: ratings' http://127.0.0.1/") == "404"
    (gateway,) = json.loads(engine.run("docker inspect store-mesh-gateway"))
    assert not gateway["HostConfig"]["Binds"]
    status = engine.run("docker exec store-mesh-gateway cat /proc/1/status")
    assert "CapBnd:\t0000000000000000" in status
    assert "Uid:\t1337" in status


def test_a_label_of_a_container_selects_a_policy(engine):
    call = "docker compose exec -T ratings wget -qO- http://shop:8080/ 2>&1 || true"
    engine.until(call, "^shop")
    rule = {"from": [{"source": {"principals": ["cluster.local/ns/store/sa/ratings"]}}]}
    policy = {
        "apiVersion": "security.istio.io/v1",
        "kind": "AuthorizationPolicy",
        "metadata": {"name": "front", "namespace": "store"},
        "spec": {"selector": {"matchLabels": {"tier": "front"}}, "action": "DENY", "rules": [rule]},
    }
    engine.run("umask 022; cat >mesh/front.yaml", json.dumps(policy))
    engine.until(call, "403")
    engine.run(f"{SHOP}; rm mesh/front.yaml")


def test_scaling_and_an_unhealthy_instance_lose_no_request(engine):
    engine.run(f"{LABELLED} --detach --name load --network store_default {CLIENT} ratings:9000 60 0.03")
    engine.until("docker logs load", "200")
    engine.run("docker compose up --detach --no-deps --scale ratings=3 ratings")
    engine.until(instances(3))
    # The first lookup of a new instance has found a name that only the mesh knows.
    engine.until("docker exec store-ratings-3 cat /tmp/lookup", r"Address: 241\.")
    engine.run("docker exec store-ratings-2 rm /tmp/healthy")
    engine.until(f"{MESHD} status", r"ratings\.store-ratings-2\..*UNHEALTHY")
    engine.until(instances(2))
    engine.run("docker compose up --detach --no-deps --scale ratings=1 ratings")
    engine.until(instances(1))
    assert failed_calls(engine) == []


def test_traffic_survives_the_agent_and_new_containers_wait_for_it(engine):
    script = f"""
        mkfifo queries; {PSQL} <queries >results 2>&1 & exec 3>queries
        echo 'select 1;' >&3; until [ -s results ]; do sleep 0.1; done
        docker compose kill mesh-agent
        {SHOP}
        {LABELLED} --detach --name early --network store_default busybox:local sh -c \\
            'echo secret >/tmp/index.html; httpd -p 80 -h /tmp; wget -qO- http://ratings:9000/ || echo failed; sleep 999' >/dev/null
        docker compose exec -T intruder timeout 2 wget -qO- http://early/ || echo closed
        docker logs early
        docker start store-mesh-agent-1 >/dev/null
        until docker logs early | grep -o '^[a-z]*'; do sleep 0.2; done
        echo 'select 2;' >&3; exec 3>&-; wait; cat results
    """
    assert engine.run(script).split() == ["shop", "closed", "ratings", "1", "2"]
    assert failed_calls(engine) == []


def test_commands_use_the_names_of_compose(engine):
    engine.run("docker rm --force load early")
    request = (
        engine.until(f"{MESHD} tap store-shop-1 --since 1h --status 200", r"shop +in ").splitlines()[-1].split()[1]
    )
    assert "shop" in engine.run(f"{MESHD} why {request}")
    engine.until(f"{MESHD} top --since 10m -o json", '"store/ratings"')


def test_a_container_that_cannot_be_captured_is_closed_and_reported(engine):
    engine.run(f"{LABELLED} --detach --name typo --label meshd.dev/ports=htpp --network store_default {SERVER}")
    engine.run(f"{LABELLED} --detach --name shared --network host {SERVER}")
    report = engine.until(
        f"! {MESHD} check", r"(?s)(?=.*typo on \S+ it has no network)(?=.*shared on \S+ it runs without)"
    )
    assert "until the agent runs, as after a reboot" in report
    assert not engine.attempt("docker compose exec -T intruder timeout 2 wget -qO- http://typo:8888/").stdout
    assert "meshd: typo: it has no network" in engine.run("docker logs typo 2>&1")
    engine.run("docker rm --force typo shared")


def test_restarts_of_an_application_and_the_engine_need_no_step(engine):
    call = "docker compose exec -T shop timeout 20 wget -qO- http://ratings:9000/"
    engine.run("docker compose restart --no-deps --timeout 0 ratings")
    engine.until(call, "^ratings")
    engine.run("docker compose stop --timeout 0 db; engine=$(cat /run/docker.pid); kill $engine")
    engine.until("docker logs store-shop-1 2>&1", r"(?s)\n.")
    engine.until(call, "^ratings")
    engine.until(SHOP, "^shop$")


def test_the_unlabelled_container_never_got_in(engine):
    results = engine.run("docker logs store-intruder-1").splitlines()
    assert any("ConnectionReset" in each or "RemoteDisconnected" in each for each in results)
    assert [each for each in results if not each.startswith("failed")] == []


def test_down_leaves_nothing(engine):
    engine.run("docker compose kill ratings; docker compose down")
    engine.until("docker ps --all --quiet; docker network ls --quiet --filter type=custom", r"\A\Z")
    assert "meshd" not in engine.run("iptables-save; ip6tables-save; nft list tables").lower()


@pytest.mark.long
def test_a_restore_brings_back_the_certificate_authority(engine):
    engine.run("docker compose up --detach mesh")
    root = engine.until(f"{MESHD} ca show --pem", "BEGIN")
    engine.run(f"{commands_of('install/backup.md', 'compose exec')}docker compose down --volumes")
    engine.run(commands_of("install/backup.md", "compose run"))
    assert engine.until(f"{MESHD} ca show --pem", "BEGIN") == root
    engine.until(SHOP, "^shop$")


@pytest.mark.long
def test_a_call_to_a_new_container_waits_for_a_slow_agent(engine):
    script = f"""
        docker pause store-mesh-agent-1 >/dev/null
        {LABELLED} --detach --name new --network store_default {SERVER} >/dev/null
        docker compose exec -T shop wget -qO- http://new:8888/ & sleep 2
        docker unpause store-mesh-agent-1 >/dev/null
        wait $!; docker rm --force new >/dev/null
    """
    assert engine.run(script) == "secret\n"


@pytest.mark.long
def test_a_new_image_loses_no_request(engine):
    engine.run(f"{LABELLED} --detach --name load --network store_default {CLIENT} ratings:9000 60 0.03")
    old = engine.until("docker logs --tail 1 load", "200")
    engine.run("docker commit $(docker create busybox:local true) busybox:local")
    engine.run("docker compose up --detach --no-recreate --scale ratings=2 ratings")
    engine.until(instances(2))
    engine.run("docker compose up --detach --scale ratings=1 ratings")
    assert engine.until(f"{instances(1)} && docker logs --tail 1 load") != old
    assert failed_calls(engine) == []
    engine.run("docker rm --force load; docker container prune --force")


@pytest.mark.long
@pytest.mark.parametrize("variant", ["legacy", "nft"])
def test_ipv6_is_captured_with_both_variants_of_iptables(engine, variant):
    engine.run("docker compose down; mkdir -p node1/bin")
    engine.run(f"for each in iptables ip6tables; do ln -sf /usr/sbin/xtables-{variant}-multi node1/bin/$each; done")
    engine.control("reboot")
    script = f"""
        docker compose up --detach --wait mesh
        docker network create --ipv6 --subnet fd00:66::/64 six
        docker run --detach --init --name spy --network six {CLIENT} '[fd00:66::99]:8888' 0.3 0.01
        until docker logs spy | grep failed; do sleep 0.2; done
        {LABELLED} --detach --name six --network six --ip6 fd00:66::99 {SERVER}
    """
    engine.run(script)
    engine.until(f"{LABELLED} --rm --network six busybox:local wget -qO- 'http://[fd00:66::99]:8888/'", "^secret")
    assert "secret" not in engine.until("docker logs spy", "ConnectionReset")
    assert "MESHD" in engine.run(f"ip6tables-{variant}-save")
    engine.run("docker rm --force spy six")
    engine.until("docker network rm six")


@pytest.mark.long
def test_two_machines_form_one_mesh(engine):
    engine.run("docker compose down; MESHD_ADDRESS=10.200.0.1 docker compose up --detach shop mesh")
    token = json.loads(engine.until(f"{MESHD} token create --node web-2 -o json"))
    settings = f"MESHD_CONTROL=https://10.200.0.1:15012 MESHD_CA_HASH={token['ca_hash']} MESHD_TOKEN={token['token']}"
    with started(engine.directory, RELEASE, 2) as second:
        second.run(f"MESHD_ADDRESS=10.200.0.2 {settings} docker compose up --detach ratings mesh")
        engine.until("docker compose exec -T shop timeout 20 wget -qO- http://ratings:9000/", "^ratings")
        second.until("docker compose exec -T ratings timeout 20 wget -qO- http://shop:8080/", "^shop")
        engine.until(SHOP, "^shop$")
        # Without STRICT, too, the port of the machine accepts only mutual TLS.
        (engine.directory / "mesh/strict.yaml").unlink()
        second.until("docker run --rm --init --network store_default busybox:local wget -qO- http://ratings:9000/")
        assert engine.attempt("curl --max-time 20 http://10.200.0.2:15100/").returncode in {52, 56}
        engine.run(f"{MESHD} cert ban --node web-2")
        engine.until(f"! {MESHD} status | grep ratings.*web-2")
        second.until("docker logs store-mesh-proxy-store 2>&1", "node web-2 is banned")
