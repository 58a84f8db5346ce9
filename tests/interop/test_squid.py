"""meshd's own calls through Squid, in a network namespace in which only Squid resolves the names of the servers."""

from __future__ import annotations

import tempfile
from pathlib import Path
from urllib.request import ProxyHandler, Request, build_opener

import pytest

from tests.support.builders.pki import make_ca, tls_server
from tests.support.builders.tokens import Signer
from tests.support.fakes.acme import HOST, SITE
from tests.support.servers.acme import AUTHORITY, home, pebble
from tests.support.servers.web import find, listens
from tests.support.system.http import Handler, ThreadedServer
from tests.support.system.programs import PATIENCE, QUIET, ServerProcess, answering, running

__all__ = ["home"]

pytestmark = pytest.mark.slow

SQUID = """
http_port 127.0.0.1:3128
hosts_file {directory}/hosts
dns_nameservers 127.0.0.1
visible_hostname squid
pid_filename none
pinger_enable off
cache_log /dev/null
access_log none
auth_param basic program /usr/lib/squid/basic_fake_auth
acl known proxy_auth anna
acl outside dstdomain .outside.test
http_access allow known outside
http_access deny all
"""
TOKENS = """---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: login, namespace: istio-system}
spec: {jwtRules: [{issuer: me, jwksUri: "https://login.outside.test:8443/keys", timeout: 60s}]}
"""
KEY = Signer()


class Issuer(Handler):
    def do_GET(self):
        is_valid = self.headers.get("user-agent", "").startswith("meshd/") and "proxy-authorization" not in self.headers
        self.reply(200 if is_valid else 403, KEY.jwks.encode())


@pytest.fixture
def outside(home, monkeypatch):
    """Squid, and an issuer behind it."""
    ca = make_ca()
    identity = ca.issue(dns=["login.outside.test", "acme.outside.test"])
    (home / "roots.pem").write_text(ca.pem)
    (home / "server.pem").write_text(identity.chain_pem + identity.key_pem)
    monkeypatch.setenv("SSL_CERT_FILE", str(home / "roots.pem"))
    monkeypatch.setenv("HTTPS_PROXY", "http://anna:secret@127.0.0.1:3128")
    # Squid changes its user, who cannot read the directory of the test.
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        directory = Path(name)
        (directory / "hosts").write_text("127.0.0.1 login.outside.test acme.outside.test\n")
        (directory / "squid.conf").write_text(SQUID.format(directory=directory))
        for path in (directory, *directory.iterdir()):
            path.chmod(0o755)
        # A killed Squid would leave its shared memory behind.
        private = ["unshare", "--mount", "sh", "-c", 'mount -t tmpfs none /dev/shm && ulimit -n 1024 && exec "$@"', "-"]
        command = [*private, find("squid"), "-N", "-d1", "-f", f"{directory}/squid.conf"]
        with (
            ServerProcess(command, directory / "squid.log", lambda: listens(3128)),
            ThreadedServer(Issuer, port=8443, tls=tls_server(identity)),
        ):
            yield


def call_with_token():
    request = Request("http://127.0.0.1:8080/", headers={"authorization": f"Bearer {KEY.token()}"})
    with build_opener(ProxyHandler({})).open(request, timeout=PATIENCE) as response:
        return response.read()


def test_a_certificate_and_the_keys_of_an_issuer(home, outside):
    (home / "site.yaml").write_text(f"{SITE}---{answering(8080)}{TOKENS}")
    acme = ("--acme", "you@example.com", "--acme-directory", f"https://acme.outside.test:{AUTHORITY}/dir")
    with pebble(home), running(home, "gateway", "--config", "site.yaml", "--workers", "2", *acme, *QUIET) as gateway:
        gateway.wait_for(f"received a certificate host={HOST}")
        assert call_with_token() == b"TEXT"


def test_a_proxy_does_not_call_itself(home, monkeypatch):
    monkeypatch.setenv("HTTPS_PROXY", "http://localhost:8080")
    (home / "site.yaml").write_text(answering(8080) + TOKENS)
    with running(home, "gateway", "--config", "site.yaml", "--workers", "2", *QUIET) as gateway:
        gateway.wait_for("INFO ready")
        with pytest.raises(OSError, match="401"):
            call_with_token()
        assert "forward proxy" not in gateway.wait_for("cannot load the keys.*login.outside.test.*")[0]
