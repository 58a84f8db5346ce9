"""``meshd external`` on a real engine: one container gets an API with a key, which is then replaced."""

from __future__ import annotations

import pytest

from tests.support.builders.pki import make_ca
from tests.support.servers.docker import LAPTOP, log_in, reason_against, started
from tests.support.servers.node import RELEASE

REASON = reason_against(RELEASE)
pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.skipif(bool(REASON), reason=REASON)]

HOST = "api.pay.test"
PROJECT = f"""
x-app: &app
  image: busybox:local
  command: sleep 3600
  init: true
  extra_hosts: ["{HOST}:198.51.100.7"]
  labels: {{sidecar.istio.io/inject: "true"}}
services: {{worker: *app, web: *app}}
"""
API = """
import http.server, ssl, threading

next_request = threading.Event()

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(f"key ends in {self.headers['authorization'][-3:]}\\n".encode())
        if self.path == "/stream":
            next_request.wait()
            self.wfile.write(b"end of the stream\\n")
        elif self.path == "/end":
            next_request.set()

context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("api.pem")
server = http.server.ThreadingHTTPServer(("198.51.100.7", 443), Handler)
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
"""
PROVIDER = """
    ip netns add provider; ip link add api0 up type veth peer name eth0 netns provider; ip -n provider link set eth0 up
    ip addr add 198.51.100.1/24 dev api0; ip -n provider addr add 198.51.100.7/24 dev eth0
    cat >api.py; ip netns exec provider setsid --fork /usr/bin/python3 api.py >api.log 2>&1 </dev/null
"""


def call(service: str, url: str) -> str:
    return f"docker exec shop-{service}-1 wget -qO- {url} 2>&1 || true"


def test_one_service_gets_a_streaming_api_and_a_new_key(tmp_path):
    ca = make_ca()
    server = ca.issue(None, dns=[HOST])
    with started(tmp_path, RELEASE) as engine:
        engine.run("cat >api.pem", server.key_pem + server.chain_pem)
        engine.run("cat >ca.pem", ca.root_pem)
        engine.run(PROVIDER, API)
        engine.until("cat api.log; ip netns exec provider ss --listening --tcp --numeric", ":443")
        engine.run("cat >.env", "COMPOSE_PROJECT_NAME=meshd\nMESHD_ADDRESS=10.200.0.1\n")
        engine.run("mv deploy/compose.yaml .; docker compose up --detach --wait")
        log_in(engine)
        engine.run("mkdir shop; cd shop; cat >compose.yaml; docker compose up --detach", PROJECT)
        engine.until(f"{LAPTOP} proxy-status", "worker.*SYNCED")

        add = f"{LAPTOP} external add {HOST} -n shop --bearer-file -"
        engine.run(f"{add} --for worker --ca-file ca.pem", "sk_live_one\n")
        engine.run(f"docker exec --detach shop-worker-1 sh -c 'wget -qO /tmp/stream http://{HOST}/stream'")
        engine.until("docker exec shop-worker-1 cat /tmp/stream", "key ends in one")
        engine.until(call("web", f"http://{HOST}/"), "403 Forbidden")
        engine.until(call("web", f"https://{HOST}/"), "reset by peer")

        engine.run(add, "sk_live_two\n")
        engine.until(call("worker", f"http://{HOST}/end"), "key ends in two")
        engine.until("docker exec shop-worker-1 cat /tmp/stream", "end of the stream")
        engine.until(f"{LAPTOP} graph", rf"worker\S* +{HOST}")
        assert "sk_live" not in engine.run("docker ps --quiet | xargs -n1 docker logs 2>&1")
