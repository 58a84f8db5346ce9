"""Real Docker engines (``docker.sh``) with the image and the Compose file of a release.

``MESHD_TEST_DOCKER`` selects the engine: a release of Debian that ``tests/docker/install.sh`` has unpacked, or ``system`` for the one
in PATH. ``MESHD_TEST_DOCKERD`` has JSON for ``daemon.json``.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import ClassVar

from meshd import __version__
from tests.support.bugs import watch_logs
from tests.support.servers.node import ARCHIVE, Node, reason_against_namespaces, reason_against_programs
from tests.support.system.pages import STEP, read_page
from tests.support.system.paths import CACHE, DOCS

IMAGE = f"meshd.invalid/meshd:{__version__}"
PROGRAMS = {"dockerd": "docker.io", "docker-init": "docker.io", "busybox": "busybox-static", "curl": "curl"}
PROGRAMS |= {"pgrep": "procps", "ip": "iproute2", "nft": "nftables", "docker-compose": "docker-compose (conda-forge)"}
"""The programs that the engine needs, and their packages."""
SUITE = os.environ.get("MESHD_TEST_DOCKER") or "forky"
UNPACKED = CACHE / f"docker-{SUITE}"
SETTINGS = json.loads(os.environ.get("MESHD_TEST_DOCKERD") or "{}")
CONTAINERD_STORE = {"features": {"containerd-snapshotter": True}}


def reason_against(release: Path | None) -> str:
    """Why this machine cannot run the engine; "" if it can."""
    if release is None or not (release / ARCHIVE).exists() or not (release / "compose.yaml").exists():
        return "needs the image and compose.yaml of a release: make test-docker RELEASE=DIRECTORY"
    if SUITE != "system" and not UNPACKED.is_dir():
        return f"needs an engine: run tests/docker/install.sh {SUITE}, or set MESHD_TEST_DOCKER=system"
    return reason_against_namespaces() or reason_against_programs(PROGRAMS)


def commands_of(page: str, word: str) -> str:
    """The one block of commands of a page that has a word."""
    blocks = re.findall(r"```sh example\n(.*?)```", (DOCS / page).read_text(encoding="utf-8"), re.DOTALL)
    (found,) = (each for each in blocks if word in each)
    return str(found)


def steps_of(page: str, heading: str | None = None) -> list[re.Match[str]]:
    """The steps of a page, or of one of its sections with the subsections."""
    text = read_page(page)
    if heading is not None:
        (text,) = re.findall(rf"^## {re.escape(heading)}\n(.*?)(?=^## |\Z)", text, re.MULTILINE | re.DOTALL)
    return list(STEP.finditer(text))


def follow(engine, page, heading=None):
    """Save the files of a page or section, and run its commands. The output must have each line that it shows."""
    steps = steps_of(page, heading)
    for step, following in zip(steps, [*steps[1:], None], strict=True):
        if step["file"]:
            engine.run(f"umask 022; cat >{step['file']}", step["text"])
        elif step["kind"] == "sh":
            shown = following["text"].splitlines() if following and following["kind"] == "text" else ()
            pattern = "".join(rf"(?=.*{' +'.join(map(re.escape, each.strip(' ✔').split()))})" for each in shown)
            commands = f"exec 2>&1; umask 022\n{step['text']}"
            # A reader repeats a request that came too early, but changes nothing twice.
            *changes, last = commands.splitlines()
            if last.startswith(("curl", "docker run", "docker exec")):
                engine.run("\n".join(changes))
                engine.until(last, rf"(?s)\A{pattern}")
            else:
                output = engine.run(commands)
                assert re.match(pattern, output, re.DOTALL), output


class Engine(Node):
    """A running machine with Docker."""

    script: ClassVar[Path] = Path(__file__).with_name("docker.sh")

    def configure(self, settings):
        """Write ``daemon.json`` for the next start of dockerd."""
        path = self.directory / f"node{self.number}/etc/daemon.json"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(json.dumps(SETTINGS | dict(settings)))

    def restart_dockerd(self, signal="TERM"):
        """End dockerd, and wait until the next one responds."""
        self.run(f"pid=$(cat /run/docker.pid); kill -{signal} $pid; while [ -e /proc/$pid ]; do sleep 0.1; done")
        self.until("docker version")

    def state(self):
        commands = (
            "docker ps --all",
            "docker compose logs --tail=20",
            "docker compose exec -T mesh meshd check",
            "docker ps -q --filter label=meshd.dev/owner | xargs -r -n1 docker logs --tail=8",
        )
        return "\n".join(self.attempt(f"{command} 2>&1", timeout=30).stdout for command in commands)


@contextmanager
def started(
    directory: Path, release: Path, number: int = 1, settings: Mapping[str, object] | None = None
) -> Iterator[Engine]:
    """An engine that has the image. ``directory`` gets ``deploy/compose.yaml``, and is the project ``store``."""
    if number == 1:
        for name in ("deploy", "mesh"):
            (directory / name).mkdir()
            (directory / name).chmod(0o755)
        shutil.copy(release / "compose.yaml", directory / "deploy")
        (directory / ".env").write_text("COMPOSE_FILE=compose.yaml:deploy/compose.yaml\nCOMPOSE_PROJECT_NAME=store\n")
    engine = Engine(directory, number)
    engine.configure(settings or {})
    programs = directory / f"node{number}/bin"
    programs.mkdir()
    for program in UNPACKED.glob("*"):
        (programs / program.name).symlink_to(program)
    try:
        engine.control("up")
        engine.run(f"docker load --input {(release / ARCHIVE).resolve()}")
        with watch_logs(directory / f"node{number}", "varlib/docker/containers/*/*-json.log"):
            yield engine
    finally:
        engine.control("down")
        shutil.rmtree(directory / f"node{number}" / "varlib", ignore_errors=True)


LAPTOP = f"env -u XDG_CONFIG_HOME -u XDG_STATE_HOME HOME=$PWD/laptop {sys.executable} -m meshd"
"""The command of an operator who has only the login of ``log_in``."""


def log_in(engine):
    """The mesh must run with ``MESHD_ADDRESS=10.200.0.1``."""
    add = "docker compose exec -T mesh meshd operator add anna --role admin"
    added = engine.run(f"{add} 2>credential.log | tee credential; cat credential.log")
    ca_hash = re.search("sha256:[0-9a-f]+", added)[0]
    engine.run(f"{LAPTOP} login https://10.200.0.1:15012 --ca-hash {ca_hash} --credential-file credential")
