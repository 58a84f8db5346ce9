"""A laptop behind NAT takes the place of a service of a Compose project, as docs/start/intercept.md describes it."""

from __future__ import annotations

import re
import sys

import pytest

from tests.support.servers.docker import reason_against, started
from tests.support.servers.node import RELEASE

REASON = reason_against(RELEASE)
pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.skipif(bool(REASON), reason=REASON)]

COMPOSE = """
x-server: &server
  image: busybox:local
  init: true
  command: [sh, -c, "mkdir /www; echo $$NAME >/www/index.html; exec httpd -f -p 8080 -h /www"]
  labels: {sidecar.istio.io/inject: "true"}
services:
  web:
    <<: *server
    command: [httpd, -f, -p, "8080", -h, /www]
    volumes: ["./www:/www:ro"]
    labels: {sidecar.istio.io/inject: "true", meshd.dev/host: shop.test}
  api:
    <<: *server
    environment: {NAME: real api}
    labels: {sidecar.istio.io/inject: "true", meshd.dev/intercept: "${ALLOW:-false}"}
  stock: {<<: *server, environment: {NAME: real stock}}
"""
OTHER_PROJECT = """
services:
  payroll:
    image: busybox:local
    init: true
    command: [sh, -c, "echo salaries >/tmp/index.html; exec httpd -f -p 8080 -h /tmp"]
    labels: {sidecar.istio.io/inject: "true", meshd.dev/host: payroll.test}
"""
FRONT_PAGE = """#!/bin/sh
printf 'Content-Type: text/plain\\r\\n\\r\\n'
wget -qO- --header "baggage: $HTTP_BAGGAGE" http://api:8080/
"""
APPLICATION = """
import http.server, os, urllib.request

def get(url):
    try:
        return urllib.request.urlopen(url, timeout=10).read().decode().strip()
    except OSError:
        return "unreachable"

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        answer = "laptop"
        breakpoint()
        others = get(os.environ["MESH_STOCK_URL"]), get("http://stock:8080/"), get("http://payroll.office:8080/")
        self.send_response(200)
        self.end_headers()
        self.wfile.write(", ".join((answer, *others)).encode() + b"\\n")

http.server.HTTPServer(("127.0.0.1", 0), Handler).serve_forever()
"""
BEHIND_NAT = """
ip netns add router; ip netns add laptop
ip link add wan type veth peer name up0 netns router
ip -n router link add lan type veth peer name eth0 netns laptop
ip address add 10.201.0.1/24 dev wan; ip link set wan up
ip -n router address add 10.201.0.2/24 dev up0; ip -n router address add 192.168.1.1/24 dev lan
ip -n laptop address add 192.168.1.10/24 dev eth0
for link in up0 lan; do ip -n router link set $link up; done
for link in lo eth0; do ip -n laptop link set $link up; done
ip -n router route add 10.200.0.1 via 10.201.0.1; ip -n laptop route add 10.200.0.1 via 192.168.1.1
ip netns exec router sysctl -q net.ipv4.ip_forward=1
ip netns exec router nft -f - <<'END'
table ip home {
    chain out { type nat hook postrouting priority 100; oifname up0 masquerade; }
    chain in { type filter hook prerouting priority -150; iifname up0 ct state new drop; }
}
END
"""
LAPTOP = f"ip netns exec laptop env -i HOME=$PWD/laptop PATH=/usr/bin:/bin {sys.executable}"
INTERCEPT = f"{LAPTOP} -m meshd intercept api.store -- {sys.executable} -u app.py"
MESHD = "docker compose exec -T mesh meshd"
BROWSER = "curl -sSL --max-time 60 --resolve shop.test:80:10.200.0.1"
SESSION = f"""
mkfifo keys; exec 3<>keys
{INTERCEPT} <keys >terminal 2>&1 &
trap 'cat terminal >&2' ERR
until grep -q unmark terminal; do kill -0 $!; sleep 0.2; done
link=$(awk '/link:/ {{print $2}}' terminal)
{BROWSER} --cookie-jar cookies "$link" >marked & request=$!
until grep -q Pdb terminal; do kill -0 $request; sleep 0.2; done
echo "stranger: $({BROWSER} http://shop.test/)"
{MESHD} check </dev/null
printf '!answer = "debugged"\\ncontinue\\n' >&3
wait $request; echo "marked: $(cat marked)"
ip -n router link set up0 down
echo "cut: $({BROWSER} --cookie cookies http://shop.test/)"
cat terminal
"""


def test_a_laptop_debugs_a_service_two_calls_deep(tmp_path):
    (tmp_path / "www/cgi-bin").mkdir(parents=True)
    (tmp_path / "office").mkdir()
    files = {"compose.yaml": COMPOSE, "office/compose.yaml": OTHER_PROJECT, "app.py": APPLICATION}
    for name, text in {**files, "www/cgi-bin/index.cgi": FRONT_PAGE}.items():
        (tmp_path / name).write_text(text)
    with started(tmp_path, RELEASE) as server:
        server.run("chmod -R a+rx www; echo MESHD_TUNNEL_ADDRESS=10.200.0.1 >>.env")
        server.run("docker compose up --detach --wait mesh; docker compose up --detach")
        server.run("cd office; docker compose up --detach")
        server.until(f"{BROWSER} http://shop.test/", "real api")
        server.until(f"{BROWSER} --header 'Host: payroll.test' http://shop.test/", "salaries")
        server.run(BEHIND_NAT)
        added = server.run(f"{MESHD} operator add ann --role editor 2>&1")
        credential, login = re.search(r"meshdop1\.\S+", added)[0], re.search(r"meshd login .*", added)[0]
        server.run(f"{LAPTOP} -m {login} --credential-file -", credential)

        refused = server.attempt(INTERCEPT)
        assert refused.returncode
        assert 'add the label meshd.dev/intercept: "true" to the service in its Compose file' in refused.stderr
        server.run("ALLOW=true docker compose up --detach api")
        server.until(f"{LAPTOP} -m meshd intercept api.store -- true")
        server.until(f"{MESHD} check")

        output = server.run(SESSION)
        assert "stranger: real api\n" in output
        assert "ann intercepts the marked requests to api.store" in output
        assert "marked: debugged, real stock, real stock, unreachable\n" in output
        assert "cut: real api\n" in output
