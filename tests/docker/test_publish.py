"""An operator changes a Compose server with commands from another machine, beside its files and labels."""

from __future__ import annotations

import json

import pytest

from tests.support.builders.resources import resource
from tests.support.servers.docker import LAPTOP, commands_of, log_in, reason_against, started
from tests.support.servers.node import RELEASE

REASON = reason_against(RELEASE)
pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(900),
    pytest.mark.skipif(bool(REASON), reason=REASON),
]

COMPOSE = """
x-server: &server
  image: busybox:local
  init: true
  command: [sh, -c, "mkdir /www; echo $$NAME >/www/index.html; exec httpd -f -p 8080 -h /www"]
  labels: {sidecar.istio.io/inject: "true"}
services:
  shop: {<<: *server, environment: {NAME: shop}, networks: [back]}
  photos: {<<: *server, environment: {NAME: photos}}
  blog:
    <<: *server
    environment: {NAME: blog}
    labels: {sidecar.istio.io/inject: "true", meshd.dev/host: "blog.test,shop.test"}
networks:
  back: {}
"""
MESHD = "docker compose exec -T mesh meshd"
UP = "docker compose up --detach --wait mesh"
CURL = "curl --silent --max-time 20 --connect-to ::10.200.0.1:"
STRICT = resource("PeerAuthentication", "strict", "{mtls: {mode: STRICT}}")


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    directory = tmp_path_factory.mktemp("publish")
    (directory / "compose.yaml").write_text(COMPOSE)
    with started(directory, RELEASE) as running:
        running.run("umask 022; cat >mesh/strict.yaml", STRICT)
        running.run(f"echo MESHD_ADDRESS=10.200.0.1 >>.env; {UP}; docker compose up --detach shop")
        log_in(running)
        running.until(f"{LAPTOP} get services -n store", "shop")
        yield running


def status(engine, host, flags=""):
    return engine.attempt(f"{CURL} {flags} --output /dev/null --write-out '%{{http_code}}' http://{host}/").stdout


def test_a_site_needs_no_label_and_keeps_its_host(server):
    server.run(f"echo a-long-password | {LAPTOP} publish shop http://shop.test -n store --password anna")
    assert (status(server, "shop.test"), status(server, "shop.test", "--user anna:a-long-password")) == ("401", "200")
    refused = server.attempt(f"{LAPTOP} delete PeerAuthentication strict --force")
    assert "written by hand at strict.yaml" in refused.stderr

    gateway = server.run("docker inspect --format '{{.Id}}' store-mesh-gateway")
    server.run("docker compose stop mesh; docker restart store-mesh-agent-1")
    server.run(UP)
    assert server.run("docker inspect --format '{{.Id}}' store-mesh-gateway") == gateway

    server.run("docker compose up --detach blog")
    server.until(f"{CURL} http://blog.test/", "^blog$")
    assert server.run(f"{CURL} --user anna:a-long-password http://shop.test/") == "shop\n"
    server.until(f"! {LAPTOP} check", r"shop.test of blog\S+ `meshd publish` has this host")
    assert "already belongs" in server.attempt(f"{LAPTOP} publish shop blog.test/shop -n store").stderr
    server.run("docker compose rm --stop --force blog")


def test_a_certificate_needs_no_file_at_the_gateway(server):
    subject = "-subj /CN=own.test -addext subjectAltName=DNS:own.test -addext basicConstraints=CA:FALSE"
    server.run(f"openssl req -x509 -newkey rsa:2048 -noenc -keyout own.key -out own.crt {subject}")
    publish = f"{LAPTOP} publish shop own.test -n store --cert own.crt --key own.key"
    assert "PRIVATE" not in server.run(f"{publish} --dry-run 2>&1")
    server.run(publish)
    assert server.run(f"{CURL} --cacert own.crt --user anna:a-long-password https://own.test/") == "shop\n"
    server.run(f"{LAPTOP} unpublish own.test")
    assert "published" not in server.run(f"{LAPTOP} get secrets -A")

    closed = server.attempt(f"{LAPTOP} publish shop http://other.test:9000 -n store")
    assert (closed.returncode, "no client reaches port 9000" in closed.stderr) == (1, True), closed.stderr
    server.run(f"{LAPTOP} unpublish other.test")


def test_a_backup_has_what_commands_wrote(server):
    server.run(f"{LAPTOP} apply -f -", resource("AuthorizationPolicy", "nobody", "{}"))
    before = server.run(f"{MESHD} get -A AuthorizationPolicy,Password,PeerAuthentication")
    server.run(f"{MESHD} backup - >meshd-backup.tar.gz; docker compose down --volumes mesh mesh-agent")
    server.run(
        commands_of("install/backup.md", "--no-deps -T mesh restore").replace("--detach", "--detach --wait mesh")
    )
    assert server.run(f"{MESHD} get -A AuthorizationPolicy,Password,PeerAuthentication") == before
    assert server.run("ls -A mesh") == "strict.yaml\n"


def test_a_service_behind_nat_is_published_and_rolled_back(server):
    server.run(f"sed -i s/MESHD_ADDRESS/MESHD_TUNNEL_ADDRESS/ .env; {UP}")
    token = json.loads(server.until(f"{LAPTOP} token create --node home -o json"))
    settings = f"MESHD_CONTROL={token['control']} MESHD_CA_HASH={token['ca_hash']} MESHD_TOKEN={token['token']}"
    with started(server.directory, RELEASE, 2) as home:
        home.run(f"MESHD_TUNNEL_ADDRESS= MESHD_TUNNEL=true {settings} docker compose up --detach photos mesh")
        home.until(f"{LAPTOP} get services -n store", "photos")
        publish = f"{LAPTOP} publish photos http://photos.test -n store --password anna"
        home.run(f"echo a-long-password | {publish}")
        home.until(f"{CURL} --user anna:a-long-password http://photos.test/", "^photos$")
        assert status(home, "photos.test") == "401"

        home.run(f"echo another-password | {publish}")
        assert status(home, "photos.test", "--user anna:a-long-password") == "401"
        home.run(f"{LAPTOP} rollback --wait")
        assert status(home, "photos.test", "--user anna:a-long-password") == "200"
