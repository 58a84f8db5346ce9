"""Real programs in network namespaces: a public server, and a home machine behind NAT."""

from __future__ import annotations

import hashlib
import os
import shutil
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import trustme

from tests.support.system.machines import NetworkMachine
from tests.support.system.namespaces import PATH
from tests.support.system.nat import GATEWAY, SERVER, SIDECAR, SITE, HomeNetwork, network
from tests.support.system.programs import until

__all__ = ["network"]

HOST = "home.example"
CURL = f"curl -sS --max-time 60 --cacert root.pem --resolve {HOST}:443:{SERVER}"
POSTGRES = max(Path("/usr/lib/postgresql").glob("*/bin"), default=None)
AS_NOBODY = "setpriv --reuid nobody --regid nogroup --clear-groups"

pytestmark = pytest.mark.slow


@pytest.fixture
def databases() -> Iterator[Path]:
    """A directory for the databases, which belongs to the user ``nobody``."""
    if POSTGRES is None or shutil.which("psql", path=PATH) is None:
        pytest.skip("PostgreSQL is not installed")
    with tempfile.TemporaryDirectory() as directory:
        shutil.chown(directory, "nobody")
        yield Path(directory)


def publish_site(network: HomeNetwork, gateway: str = GATEWAY) -> None:
    server, home = network.server, network.home
    authority = trustme.CA()
    authority.issue_cert(HOST).private_key_and_cert_chain_pem.write_to_path(server.home / "site.pem")
    for machine in (server, home):
        authority.cert_pem.write_to_path(machine.home / "root.pem")
    server.start(f"exec {gateway}")
    home.start(f"exec {SITE} serve 8080")
    network.join("site")
    home.start(f"exec {SIDECAR}")
    server.run(f"meshd publish site {HOST} --cert site.pem --key site.pem")
    home.run(f"{CURL} https://{HOST}/", "at home")


def start_database(machine: NetworkMachine, directory: Path, flags: str) -> None:
    machine.run(f"{AS_NOBODY} {POSTGRES}/initdb --no-sync --auth=trust --username=postgres {directory}")
    machine.run(f"echo 'host all all samehost trust' >> {directory}/pg_hba.conf")
    machine.start(f"exec {AS_NOBODY} {POSTGRES}/postgres -D {directory} -k '' -c cluster_name={directory.name}")
    machine.start(f"exec meshd sidecar --upstream :5432 --service {directory.name} --protocol tcp {flags}")


def test_a_site_and_databases(databases: Path, network: HomeNetwork) -> None:
    server, home = network.server, network.home
    publish_site(network)
    network.join("home-db")
    start_database(server, databases / "server-db", "--port-offset 1000 --bind home-db:5432=:6000")
    start_database(home, databases / "home-db", "--port-offset 1000 --bind server-db:5432=:6000 --tunnel")

    home.run(f"{SITE} websocket {HOST} {SERVER}", "HELLO")
    upload = os.urandom(1_000_000) * 40
    (home.home / "upload").write_bytes(upload)
    assert home.output(f"{CURL} -T upload https://{HOST}/") == hashlib.sha256(upload).hexdigest()
    query = "psql -XwAt 'host=127.0.0.1 port=6000 user=postgres connect_timeout=10' -c 'show cluster_name'"
    home.run(query, "server-db")
    server.run(query, "home-db")
    assert "127.0.0.1:15006" in home.output("ss -tln")
    server.run("meshd check")

    network.change_public_address("198.51.100.3")
    home.run(f"{CURL} https://{HOST}/", "at home")
    home.run(query, "server-db")


@pytest.mark.long
@pytest.mark.parametrize("flags", ["", "--workers 2"])
def test_hot_restarts_fail_no_request(network: HomeNetwork, flags: str) -> None:
    server, home = network.server, network.home
    publish_site(network, f"{GATEWAY} {flags}")
    server.start("exec meshd sidecar --service client --port-offset 1000")
    call = "curl -sS --max-time 20 --proxy 127.0.0.1:16001 http://site/"
    server.run(call, "at home")
    loops = ((server, call), (home, "curl -sS --max-time 20 --proxy 127.0.0.1:15001 http://site/"))
    for machine, command in loops:
        machine.start(f"while sleep 0.1 && [ ! -e done ]; do {command} >> responses 2>&1; echo >> responses; done")
    for machine, command in ((server, f"{GATEWAY} {flags}"), (home, SIDECAR)):
        machine.start(f"exec {command} --takeover")
        until(lambda machine=machine: machine.has_ended(1), "the old process still runs")
        time.sleep(6)
    for machine, _ in loops:
        (machine.home / "done").touch()
        assert set((machine.home / "responses").read_text().splitlines()) == {"at home"}
