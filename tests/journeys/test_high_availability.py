"""Run the commands of docs/operate/high-availability.md and docs/operate/etcd.md with a real etcd."""

from __future__ import annotations

import re
import shutil
import textwrap
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.servers.etcd import Etcd, needs_etcd
from tests.support.system.pages import run, start, stop
from tests.support.system.paths import DOCS
from tests.support.system.programs import answering

TEXT = "".join((DOCS / "operate" / page).read_text(encoding="utf-8") for page in ("high-availability.md", "etcd.md"))
QUIET = " --listen 127.0.0.1:0 --console 127.0.0.1:0"


def command(begin: str, port: int) -> str:
    """The command of the page that begins so, with the etcd of this test."""
    found = re.findall(rf"^ *({re.escape(begin)}.*\n)|`({re.escape(begin)}[^`]*)`", TEXT, re.MULTILINE)
    text = textwrap.dedent(found[0][0] or f"{found[0][1]}\n")
    return re.sub(r"etcd://[0-9.:,]+", f"etcd://127.0.0.1:{port}", text)


def replica(port: int) -> str:
    """The command of the page's systemd unit, with the key in the current directory."""
    return command("ExecStart=meshd control --store etcd:", port).removeprefix("ExecStart=").replace("/etc/meshd/", "")


@contextmanager
def control(text: str, environ: dict[str, str], directory: Path) -> Iterator[None]:
    """A control plane that runs while the block does."""
    process = start(text.rstrip() + QUIET, environ, directory, directory / "log")
    try:
        yield
    finally:
        stop([process])
        print((directory / "log").read_text())  # noqa: T201 - pytest shows it when the test fails


@needs_etcd
@pytest.mark.slow
@pytest.mark.undisturbed(reason="it has no proxies, and restarts its control planes itself")
def test_start_backup_and_restore(environ: dict[str, str], tmp_path: Path) -> None:
    (tmp_path / "mesh").mkdir()
    (tmp_path / "mesh" / "door.yaml").write_text(answering(80))
    with Etcd(tmp_path / "etcd") as server:
        run(command("(umask 077", server.port), None, environ, tmp_path)
        with control(replica(server.port), environ, tmp_path):
            run(command("meshd apply -f mesh/", server.port), None, environ, tmp_path)
            run("meshd backup backup.tar.gz\n", None, environ, tmp_path)
            key = "--state-key state.key"
            run(f"meshd state save saved --store etcd://127.0.0.1:{server.port} {key}\n", None, environ, tmp_path)
        run(f"meshd state load saved --store etcd://127.0.0.1:{server.port}/new {key}\n", None, environ, tmp_path)
    run("meshd restore backup.tar.gz --store files --state restored\n", None, environ, tmp_path)
    with control("meshd control --store files --state restored", environ, tmp_path):
        run("meshd get vs answer\n", None, environ, tmp_path)
    own = (tmp_path / ".local/state/meshd/control/ca/root.pem").read_bytes()
    assert own == (tmp_path / "restored/ca/root.pem").read_bytes() == (tmp_path / "saved/ca/root.pem").read_bytes()


@needs_etcd
@pytest.mark.slow
@pytest.mark.undisturbed(reason="it has no proxies, and restarts its control planes itself")
def test_an_empty_etcd_gets_everything_again(environ: dict[str, str], tmp_path: Path) -> None:
    [copy] = re.findall(r"^COPY=.*?(?=^```)", TEXT, re.MULTILINE | re.DOTALL)
    (tmp_path / "mesh").mkdir()
    (tmp_path / "mesh" / "door.yaml").write_text(answering(80))
    with Etcd(tmp_path / "etcd") as server:
        run(command("(umask 077", server.port), None, environ, tmp_path)
        with control(replica(server.port), environ, tmp_path):
            run("meshd apply -f mesh/\n", None, environ, tmp_path)
            own = tmp_path / ".local/state/meshd/control/ca/root.pem"
            root = own.read_bytes()
            server.kill()
            shutil.rmtree(server.directory / "data")
            run(command("meshd get -o yaml |", server.port), None, environ, tmp_path)
            server.start()
            copy = re.sub(r"etcd://[0-9.:,]+", f"etcd://127.0.0.1:{server.port}", copy).replace(":15112", ":0")
            # A busy machine may need more than ten seconds for the start.
            copy = copy.replace("sleep 10\n", "until ").replace(".yaml\n", ".yaml; do sleep 1; done\n")
            run(copy, None, environ, tmp_path)
            run("until meshd delete virtualservice answer; do sleep 1; done\n", None, environ, tmp_path)
            assert own.read_bytes() == root


@pytest.mark.slow
@pytest.mark.undisturbed(reason="it has no proxies, and restarts its control planes itself")
def test_two_machines_have_one_authority(environ: dict[str, str], tmp_path: Path) -> None:
    first, second = tmp_path / "first", tmp_path / "second"
    homes = []
    for machine in (first, second):
        (machine / "mesh").mkdir(parents=True)
        homes.append({**environ, "XDG_STATE_HOME": str(machine), "MESHD_RUNTIME_DIR": str(machine)})
    authorities = []
    with control("meshd control --store mesh", homes[0], first):
        run("meshd ca show --pem > roots.pem\n", None, homes[0], first)
        shutil.copytree(first / "meshd/control/ca", second / "ca")
        with control(command("meshd control --store mesh --ca-cert", 0), homes[1], second):
            run("meshd ca show --pem > roots.pem\n", None, homes[1], second)
            authorities = [(machine / "roots.pem").read_text() for machine in (first, second)]
    assert authorities[0] == authorities[1] != ""
