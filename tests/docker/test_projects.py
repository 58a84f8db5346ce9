"""One mesh for all projects of a server, as docs/install/compose.md starts it.

The tests run in order, and each one continues with the containers of the previous one.
"""

from __future__ import annotations

import shutil

import pytest

from tests.support.builders.pki import make_ca
from tests.support.servers.docker import follow, reason_against, started
from tests.support.servers.node import RELEASE
from tests.support.system.pages import example
from tests.support.system.programs import logged_warnings

REASON = reason_against(RELEASE)
pytestmark = [pytest.mark.slow, pytest.mark.skipif(bool(REASON), reason=REASON)]

CHECK = "docker exec meshd-mesh-1 meshd check"
CALLER = '#!/bin/sh\nprintf "Content-Type: text/plain\\r\\n\\r\\n%s %s" "$(cat ../index.html)" "$HTTP_X_FORWARDED_CLIENT_CERT"\n'
PUBLISHED_BLOG = "services: {web: {labels: {meshd.dev/host: blog.localhost}}}"
SECOND_MESH = """
include: [{path: deploy/compose.yaml, project_directory: .}]
services:
  wiki:
    image: busybox
    command: sh -c "echo wiki >/tmp/index.html; exec httpd -f -h /tmp"
    init: true
    networks: [shared]
    labels: {sidecar.istio.io/inject: "true"}
    depends_on: [mesh-ready]
networks: {shared: {external: true}}
"""
# Pebble and Knot run on the machine of the engine.
DNS_CHALLENGE = r"""
umask 022; secret=$(head -c 32 /dev/urandom | base64)
printf '$TTL 60\n@ SOA ns a 1 60 60 60 60\n@ NS ns\nns A 10.200.0.1\n' >acme/zone
cat >acme/knot.conf <<END
server:
  listen: 10.200.0.1@53
  rundir: $PWD/acme
database:
  storage: $PWD/acme
key:
  - id: acme
    algorithm: hmac-sha256
    secret: $secret
acl:
  - id: acme
    key: acme
    action: update
zone:
  - domain: example.com
    file: $PWD/acme/zone
    acl: acme
END
echo '{"pebble": {"listenAddress": "10.200.0.1:14000", "certificate": "acme/key.pem", "privateKey": "acme/key.pem"}}' >acme/pebble.json
knotd -c acme/knot.conf >&2 &
PEBBLE_VA_NOSLEEP=1 pebble -config acme/pebble.json -dnsserver 10.200.0.1:53 >acme/log 2>&1 &
cat >meshd/compose.override.yaml <<END
services:
  mesh:
    environment: {MESHD_CONTROL_ACME_DIRECTORY: "https://authority:14000/dir", MESHD_CONTROL_ACME_CA_FILE: /roots.pem}
    extra_hosts: ["authority:10.200.0.1"]
    volumes: ["../acme/roots.pem:/roots.pem:ro"]
END
cat >meshd/.env <<END
MESHD_ACME=you@example.com
MESHD_ACME_DNS=rfc2136://10.200.0.1
MESHD_ACME_DNS_CREDENTIALS=hmac-sha256:acme:$secret
MESHD_ACME_DNS_DOMAINS=example.com
MESHD_ACME_DNS_RESOLVER=10.200.0.1
END
docker compose --project-directory meshd up --detach --wait
sed -i s/shop.localhost/shop.example.com/ shop/compose.yaml; docker compose --project-directory shop up --detach
request="curl --silent --fail --insecure --resolve shop.example.com:443:127.0.0.1 https://shop.example.com/"
until $request --write-out '%{certs}' | grep 'Issuer.*Pebble'; do sleep 1; done
$request; cat acme/log
"""


@pytest.fixture(scope="module")
def engine(tmp_path_factory):
    with started(tmp_path_factory.mktemp("projects"), RELEASE) as running:
        # The engine has no registry.
        running.run("docker tag busybox:local busybox; rm .env; mv deploy/compose.yaml .; hostname myserver")
        running.run(f"ln -s {RELEASE.resolve()}/*-image-*.tar .")
        yield running


def call(project, host):
    return f"docker exec {project}-web-1 timeout 20 wget -qO- http://{host}/cgi-bin/caller"


def assert_calls_work(engine):
    install = "mkdir -p cgi-bin; cat >cgi-bin/caller; chmod +x cgi-bin/caller"
    for project in ("shop", "blog"):
        engine.run(f"docker exec -i --workdir /tmp {project}-web-1 sh -c '{install}'", CALLER)
    for project, other in (("shop", "blog"), ("blog", "shop")):
        identity = f"URI=spiffe://cluster.local/ns/{project}/sa/web$"
        for host in (f"web.{other}", f"{other}-web-1"):
            engine.until(call(project, host), f"^Hello from the {other} .*{identity}")
        own = engine.run(f"for _ in $(seq 5); do {call(project, 'web')}; echo; done")
        assert own.count(f"Hello from the {project}") == 5
        engine.until(f"curl --silent http://{project}.localhost/", f"Hello from the {project}")


def test_the_page_works(engine):
    follow(engine, "install/compose.md", "One mesh for all projects")
    assert " ! " not in engine.run(CHECK), "it has a warning"
    logs = engine.run("docker ps --all --quiet | xargs -n1 docker logs 2>&1")
    assert "INFO ready" in logs
    assert logged_warnings(logs) == []


def test_projects_with_equal_names_call_each_other_under_strict_and_share_the_gateway(engine):
    engine.run("docker network create shared; cat >shared.yaml", example("install/compose.md", "external"))
    engine.run("cat >blog/host.yaml", PUBLISHED_BLOG)
    engine.run("echo COMPOSE_FILE=compose.yaml:compose.meshd.yaml:host.yaml:../shared.yaml >blog/.env")
    engine.run(
        "cd shop; docker compose -f compose.yaml -f ../shared.yaml up --detach; cd ../blog; docker compose up --detach"
    )
    assert_calls_work(engine)
    assert not engine.attempt("docker run --rm --network shared busybox wget -qO- http://shop-web-1/").stdout


@pytest.mark.long
@pytest.mark.parametrize("live_restore", [False, True])
def test_a_restart_of_the_engine_needs_no_step(engine, live_restore):
    engine.configure({"live-restore": live_restore})
    engine.run("docker update --restart unless-stopped shop-web-1 blog-web-1; kill -HUP $(cat /run/docker.pid)")
    engine.until("docker info --format '{{.LiveRestoreEnabled}}'", str(live_restore).lower())
    engine.until(f"{CHECK} || true", "the network shared is open")
    engine.restart_dockerd()
    engine.until("docker exec shop-web-1 true; docker exec blog-web-1 true")
    assert_calls_work(engine)


@pytest.mark.long
def test_check_names_a_second_mesh_and_its_remedy_works(engine):
    wiki, reach = "docker compose --project-directory wiki", "docker exec shop-web-1 timeout 20 wget -qO- http://wiki/"
    engine.run("umask 022; mkdir -p wiki/{deploy,mesh}; cp meshd/compose.yaml wiki/deploy; cp meshd/mesh/* wiki/mesh")
    engine.run(f"cat >wiki/compose.yaml; {wiki} up --detach", SECOND_MESH)
    engine.until(f"{CHECK} || true", "another mesh runs in the project wiki.* so in wiki, ")
    engine.until(f"{wiki} exec -T mesh meshd check || true", "another mesh runs in the project meshd.* so in wiki, ")
    assert engine.attempt(reach).returncode
    # The older agent of `wiki` must not take the other projects.
    engine.run("docker compose --project-directory meshd up --detach --force-recreate")
    assert_calls_work(engine)
    engine.run(f"{wiki} down; sed -i '/include\\|mesh-ready/d' wiki/compose.yaml; {wiki} up --detach")
    engine.until(reach, "^wiki")
    engine.until(f"{CHECK} | grep -c 'another mesh' || true", "^0")
    engine.run(f"{wiki} down")


def test_down_of_one_project_leaves_the_others_running(engine):
    gateway = engine.run("docker inspect --format '{{.Id}}' meshd-mesh-gateway")
    script = """
        while [ ! -e done ]; do curl --silent --max-time 20 http://shop.localhost/ || echo failed; sleep 0.1; done &
        cd blog; docker compose down; cd ..
        while docker ps --all | grep blog >/dev/null; do sleep 0.2; done
        touch done; wait
    """
    assert set(engine.run(script).splitlines()) == {"Hello from the shop"}
    engine.until("curl --silent --write-out '%{http_code}' http://blog.localhost/", "404$|503$")
    # An overloaded machine can delay the gateway, and Compose then leaves the network.
    engine.until("cd blog; docker compose down; ! docker network inspect blog_default")
    engine.until(f"{CHECK} | grep -c 'web.blog\\|blog/web' || true", "^0")
    assert engine.run("docker inspect --format '{{.Id}}' meshd-mesh-gateway") == gateway


@pytest.mark.long
def test_the_section_about_closed_networks_works(engine):
    follow(engine, "install/compose.md", "Closed networks")


@pytest.mark.long
@pytest.mark.skipif(not (shutil.which("pebble") and shutil.which("knotd")), reason="needs pebble and knot")
def test_the_variables_for_dns_01_give_a_private_host_its_certificate(engine):
    ca = make_ca()
    identity = ca.issue(dns=["authority"])
    engine.run("umask 022; mkdir acme; cat >acme/roots.pem", ca.pem)
    engine.run("cat >acme/key.pem", identity.chain_pem + identity.key_pem)
    output = engine.run(DNS_CHALLENGE)
    assert "Hello from the shop" in output
    assert "validate w/ HTTP" not in output


def test_the_removal_leaves_nothing(engine):
    engine.run("for each in shop meshd; do docker compose --project-directory $each down --volumes; done")
    engine.until("docker ps --all --quiet", r"\A\Z")
    assert "meshd" not in engine.run("iptables-save; ip6tables-save; nft list tables").lower()
