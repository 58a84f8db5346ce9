"""Certificates for private hosts and wildcards, with pebble and Knot. The authority cannot connect to the gateway."""

from __future__ import annotations

import json
import signal
import socket
import ssl
import sys
from contextlib import ExitStack

import pytest

from tests.support.disturbances.processes import disturb
from tests.support.fakes.acme import HOST, SITE
from tests.support.servers.acme import AUTHORITY, dns_records, home, knot, pebble
from tests.support.system.programs import PATIENCE, QUIET, running, running_control, until

__all__ = ["home"]

pytestmark = pytest.mark.slow

# A host and its own wildcard would take turns for a minute.
HOSTS = ("app.sub.example.com", "*.example.com", "alias.example.com")
SITES = SITE.replace(f"[{HOST}]", json.dumps(HOSTS), 1).replace(f"[{HOST}]", '["*"]')
RECORDS = ("_acme-challenge.example.com", "proofs.example.com")
ACME = (
    *("--acme", "you@example.com", "--acme-directory", f"https://localhost:{AUTHORITY}/dir"),
    *("--acme-ca-file", "roots.pem", "--acme-dns-resolver", "127.0.0.1"),
)
UPDATES = ("--acme-dns", "rfc2136://127.0.0.1")
PORTS = ("--port", "443=127.0.0.1:8443", "--port", "80=127.0.0.1:8080", *QUIET)
HOOK = f"""#!{sys.executable}
import os, sys, time
import dns.query, dns.update
from meshd.certs.acme.dns.rfc2136 import read_key
action, name, value = sys.argv[1:]
update = dns.update.UpdateMessage(os.environ["ACME_DNS_ZONE"], keyring=read_key(os.environ["ACME_DNS_CREDENTIALS"]))
update.add(name, 60, "TXT", value) if action == "present" else update.delete(name, "TXT", value)
dns.query.tcp(update, "127.0.0.1")
while os.path.exists("hang"):
    time.sleep(0.1)
"""


@pytest.fixture
def key(home):
    with knot(home) as path, pebble(home, "-dnsserver", "127.0.0.1:53"):
        yield path


def served_certificates() -> list[bytes]:
    """The certificates of a host for each entry of ``HOSTS``."""
    context, certificates = ssl._create_unverified_context(), []
    for host in (each.replace("*", "any") for each in HOSTS):
        with (
            socket.create_connection(("127.0.0.1", 8443), PATIENCE) as plain,
            context.wrap_socket(plain, server_hostname=host) as secure,
        ):
            secure.sendall(f"GET / HTTP/1.1\r\nhost: {host}\r\n\r\n".encode())
            assert secure.recv(4096).startswith(b"HTTP/1.1 200")
            certificates.append(secure.getpeercert(binary_form=True))
    return certificates


@pytest.mark.state("certificates from ACME")
@pytest.mark.parametrize("orders", ["control", pytest.param("gateway", marks=pytest.mark.long)])
def test_a_host_a_wildcard_and_an_alias(home, key, last_part, orders):
    fields = f"stringData: {{credentials: {json.dumps(key.read_text())}}}"
    config = f"{SITES}---\napiVersion: v1\nkind: Secret\nmetadata: {{name: dns, namespace: acme}}\n{fields}\n"
    flags = (*ACME, *UPDATES, "--acme-dns-secret", "acme/dns")
    with ExitStack() as stack:
        if orders == "control":
            programs = [stack.enter_context(running_control(home, *flags, config=config))]
            programs.append(stack.enter_context(running(home, "gateway", *PORTS)))
        else:
            (home / "site.yaml").write_text(config)
            arguments = ("gateway", "--config", "site.yaml", "--state", "state", *flags, *PORTS)
            programs = [stack.enter_context(running(home, *arguments))]

        def count_orders():
            return programs[0].text.count("INFO received a certificate")

        until(lambda: count_orders() == len(HOSTS))
        first = until(served_certificates, ignoring=OSError)
        assert [host.encode() in certificate for host, certificate in zip(HOSTS, first, strict=True)] == [True] * 3
        assert [dns_records(name) for name in RECORDS] == [[], []]
        if orders == "control":
            until(lambda: programs[0].run_meshd("wait")[0] == 0)
            assert "certificate" not in "".join(
                line["text"]
                for line in json.loads(programs[0].run_meshd("check", "-o", "json")[1])
                if line["state"] != "ok"
            )
        disturb(last_part, programs, lambda: served_certificates() == first, lambda: count_orders() == len(HOSTS))
        secret = key.read_text().split()[-1]
        assert not any(secret in program.text for program in programs)


@pytest.mark.undisturbed(reason="it is a disturbance itself")
def test_a_command_and_a_crash(home, key):
    (home / "hook").write_text(HOOK)
    (home / "hook").chmod(0o700)
    (home / "hang").touch()
    flags = ("--acme-dns", "command:hook", "--acme-dns-credentials-file", str(key))
    with running(home, "gateway", "--config", "site.yaml", "--state", "state", *ACME, *flags, *PORTS) as gateway:
        until(lambda: dns_records(f"_acme-challenge.{HOST}"))
        gateway.signal(signal.SIGKILL)
        gateway.wait()
        (home / "hang").unlink()
        (home / "site.yaml").write_text(SITE.replace(HOST, "other.example.com"))
        gateway.start()
        gateway.wait_for("INFO received a certificate host=other.example.com")
        until(lambda: not dns_records(f"_acme-challenge.{HOST}"), "the record of the removed host stays")
