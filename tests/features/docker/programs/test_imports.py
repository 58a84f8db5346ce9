"""The agent and the cleaner run on every machine, so they load only what they need."""

import json
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from meshd.features.docker.capture.containers import COMPOSE_PROJECT, ROLE
from meshd.features.docker.programs import waiter
from tests.support.builders.containers import container, state_of
from tests.support.system.programs import PATIENCE, needs_linux, output_of

pytestmark = pytest.mark.slow

LARGE_MODULES = {"cryptography", "google.protobuf", "yaml", "meshd.config.kinds.registry", "meshd.proxy.engine"}
CLEANER = """
from pathlib import Path
from meshd.features.docker.programs import cleaner

cleaner.Kernel.machine_path = lambda _kernel, path: Path(path)
cleaner.main()
"""


def test_the_agent_loads_no_large_module():
    code = "import sys, meshd.features.docker.cli.agent, meshd.features.docker.programs.agent; print(*sys.modules)"
    assert LARGE_MODULES.intersection(output_of([sys.executable, "-c", code]).split()) == set()


@needs_linux
def test_the_cleaner_waits_without_the_modules_of_meshd(tmp_path):
    def accept():
        connection = engine.accept()[0]
        return connection, connection.recv(4096).split()[1].decode()

    def list_containers():
        connection, path = accept()
        assert path.startswith("/containers/json")
        with connection:
            connection.sendall(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%b" % (len(listed), listed))

    agent = container("agent", {ROLE: "agent", COMPOSE_PROJECT: "shop"})
    listed = json.dumps([{"Created": 0, **each} for each in state_of(agent).summaries]).encode()
    with socket.socket(socket.AF_UNIX) as engine:
        engine.settimeout(PATIENCE)
        engine.bind(str(tmp_path / "e"))
        engine.listen()
        with subprocess.Popen([sys.executable, "-c", CLEANER, "shop", str(tmp_path / "e")]) as process:
            try:
                # After each wait, it looks at the containers again.
                for _ in range(2):
                    list_containers()
                    connection, path = accept()
                    with connection:
                        assert path == "/containers/agent/wait?condition=removed"
                        connection.sendall(b"HTTP/1.0 200 OK\r\n\r\n")
                        assert waiter.__file__ in Path(f"/proc/{process.pid}/cmdline").read_text()
                        assert "_ssl" not in Path(f"/proc/{process.pid}/maps").read_text()
            finally:
                process.kill()
