"""Real ACME servers and a real DNS server, in a network namespace without other machines."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import dns.message
import dns.query
import pytest

from tests.support.builders.pki import make_ca
from tests.support.fakes.acme import HOST, SITE
from tests.support.servers.web import listens
from tests.support.system.namespaces import alone_with
from tests.support.system.programs import PATIENCE, run_command, until

AUTHORITY = 14000


@pytest.fixture
def home(tmp_path: Path) -> Iterator[Path]:
    ca = make_ca()
    identity = ca.issue(dns=["localhost"])
    (tmp_path / "roots.pem").write_text(ca.pem)
    (tmp_path / "server.pem").write_text(identity.chain_pem + identity.key_pem)
    (tmp_path / "hosts").write_text(f"127.0.0.1 localhost {HOST}\n")
    (tmp_path / "site.yaml").write_text(SITE)
    with alone_with():
        yield tmp_path


@contextmanager
def server(home: Path, *command: str) -> Iterator[None]:
    """A program that finds the host at the loopback address."""
    if shutil.which(command[0]) is None:
        pytest.skip(f"{command[0]} is not installed")
    script = 'mount --bind hosts /etc/hosts && exec "$@"'
    environment = {"PATH": os.environ["PATH"], "HOME": str(home), "PEBBLE_VA_NOSLEEP": "1", "PEBBLE_AUTHZREUSE": "0"}
    with subprocess.Popen(
        ["unshare", "--mount", "sh", "-c", script, "-", *command], cwd=home, env=environment
    ) as child:
        try:
            until(lambda: listens(AUTHORITY), f"{command[0]} does not listen")
            yield
        finally:
            child.kill()


@contextmanager
def pebble(home: Path, *flags: str) -> Iterator[str]:
    settings = {"listenAddress": f"127.0.0.1:{AUTHORITY}", "certificate": "server.pem", "privateKey": "server.pem"}
    (home / "pebble.json").write_text(json.dumps({"pebble": settings | {"httpPort": 80, "tlsPort": 443}}))
    with server(home, "pebble", "-strict", "-config", "pebble.json", *flags):
        yield "/dir"


ZONES = {
    "example.com": "ns A 127.0.0.1\n_acme-challenge.alias CNAME proofs.example.com.\n"
    "_acme-challenge.delegated CNAME proofs.example.net.\n_acme-challenge.loop CNAME _acme-challenge.loop\n"
    "_acme-challenge.odd CNAME -x.example.net.\n*.apps CNAME example.net.\n"
    "*.web A 127.0.0.1\nown.web A 127.0.0.1\n",
    "example.net": "@ NS silent.example.net.\nsilent A 127.0.0.2\n",
    "sub.example.com": "",
    "example.org": "",
}
"""The records of each zone besides SOA and NS. The key may change all zones but the last one."""


@contextmanager
def knot(home: Path) -> Iterator[Path]:
    """The authoritative server of ``ZONES``, which is also the resolver. Returns the file that ``keymgr`` has printed."""
    if shutil.which("knotd") is None:
        pytest.skip("knot is not installed")
    key = home / "tsig.key"
    key.write_text(run_command(["keymgr", "-t", "acme"]).stdout)
    settings = f"server:\n  listen: 127.0.0.1@53\n  rundir: {home}\ndatabase:\n  storage: {home}\ninclude: {key}\n"
    settings += "acl:\n  - id: acme\n    key: acme\n    action: update\nzone:\n"
    for zone, records in ZONES.items():
        (home / zone).write_text(f"$TTL 60\n@ SOA ns.example.com. a 1 60 60 60 60\n@ NS ns.example.com.\n{records}")
        settings += f"  - domain: {zone}\n    file: {home / zone}\n" + "    acl: acme\n" * (zone != "example.org")
    (home / "knot.conf").write_text(settings)
    with subprocess.Popen(["knotd", "-c", str(home / "knot.conf")], stdout=subprocess.DEVNULL) as child:
        try:
            until(lambda: listens(53) and all(dns_records(zone, "SOA") for zone in ZONES), "knot does not answer")
            yield key
        finally:
            child.kill()


def dns_records(name: str, kind: str = "TXT") -> list[str]:
    response = dns.query.tcp(dns.message.make_query(name, kind), "127.0.0.1", PATIENCE)
    return sorted(each.to_text().strip('"') for rrset in response.answer if rrset.rdtype.name == kind for each in rrset)
