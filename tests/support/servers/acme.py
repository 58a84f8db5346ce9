"""Real ACME servers, in a network namespace without other machines."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.builders.pki import make_ca
from tests.support.fakes.acme import HOST, SITE
from tests.support.servers.web import listens
from tests.support.system.namespaces import alone_with
from tests.support.system.programs import until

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
def pebble(home: Path) -> Iterator[str]:
    settings = {"listenAddress": f"127.0.0.1:{AUTHORITY}", "certificate": "server.pem", "privateKey": "server.pem"}
    (home / "pebble.json").write_text(json.dumps({"pebble": settings | {"httpPort": 80, "tlsPort": 443}}))
    with server(home, "pebble", "-strict", "-config", "pebble.json"):
        yield "/dir"
