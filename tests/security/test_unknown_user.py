"""The owner's commands and the printed link work where the kernel does not tell who has connected, as in gVisor."""

from __future__ import annotations

import re
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

import pytest

from meshd.control import discovery
from meshd.net.access import OWNER_HEADER
from tests.support.system.programs import ONLY_ADMIN, control_arguments, finished, needs_linux, running

pytestmark = [pytest.mark.slow, needs_linux]

# The interpreter passes `-m meshd` on as arguments.
SCRIPT = """
import runpy, sys, meshd.net.linux as linux
linux.describe_socket = lambda *_: b""
del sys.argv[1:3]
runpy.run_module("meshd", run_name="__main__")
"""
WITHOUT_USERS = ("-c", SCRIPT)


def status(url, headers=()):
    try:
        with build_opener(ProxyHandler({})).open(Request(url, headers=dict(headers))) as response:
            return response.status
    except HTTPError as error:
        error.close()
        return error.code


def test_commands_prove_their_user(tmp_path):
    with running(tmp_path, *control_arguments(tmp_path), python=WITHOUT_USERS) as control:
        console = control.wait_for(r"console=(http://\S+)")[1]
        with running(tmp_path, "sidecar", "--service", "web", *ONLY_ADMIN, python=WITHOUT_USERS) as sidecar:
            admin = sidecar.wait_for(r"INFO ready .*admin=(\S+)")[1]
            assert (status(f"{console}/debug/nodes"), status(f"http://{admin}/requests")) == (401, 403)
            for command in (
                ("status", "--control", console),
                ("tap", "web", "--since", "1m"),
                ("tap", admin, "--since", "1m"),
            ):
                code, output = finished(tmp_path, *command)
                assert code == 0, output
        descriptor = discovery.find(tmp_path / "run")
        secret = re.search("#owner=(.+)", discovery.console_link(descriptor.console, descriptor.secret))[1]
        assert status(f"{console}/debug/nodes", {OWNER_HEADER: secret}) == 200
        assert secret not in control.text, "others can read a log file"
