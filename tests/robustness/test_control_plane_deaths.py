"""A control plane that is killed while it writes starts again whole, and its proxies go on meanwhile."""

from __future__ import annotations

import http.client
import json
import re
import ssl
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack
from itertools import count, islice
from pathlib import Path

import pytest

from meshd.control.ca.tokens import TokenStore
from tests.support.system.load import under_load
from tests.support.system.programs import (
    PATIENCE,
    QUIET,
    Program,
    Waiting,
    answering,
    gateway_port,
    replace_file,
    running_forked,
)

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

DEATHS = 4
ERROR_LINE = re.compile(r"Traceback|ERROR|left aside|cannot be|broken")


def change(store: Path, state: Path, number: int) -> None:
    """Something new for everything that a control plane keeps: the store's last good, tokens, known services."""
    replace_file(store / "ingress.yaml", answering(8080, f"answer {number}"))
    TokenStore(state / "tokens", time.time).create("default", f"account-{number}")


def being_written(state: Path) -> bool:
    """Has a process begun a file that is not whole yet?"""
    return any(re.fullmatch(r"\..+\.\d+\.[0-9a-f]{8}", path.name) for path in state.rglob(".*"))


def die_writing(
    components: Program, store: Path, state: Path, numbers: Iterator[int], say: Callable[[str], None]
) -> None:
    """Change things until something is caught half-way; after a few changes any moment is good."""
    for number in islice(numbers, 3):
        change(store, state, number)
        say(f"node-{number}")
        until = time.monotonic() + 0.5
        while time.monotonic() < until:
            if being_written(state):
                components.process.kill()
                return
    components.process.kill()


def registrar(api: str, identity: Path) -> Callable[[str], None]:
    """Registers nodes at the control plane, by the identity that a proxy has saved."""
    saved = json.loads(identity.read_bytes())
    pem = identity.with_name("test.pem")
    pem.write_text(saved["key_pem"] + saved["chain_pem"])
    context = ssl.create_default_context(cadata=saved["bundle_pem"])
    context.check_hostname = False
    context.load_cert_chain(pem)

    def register(node: str) -> None:
        connection = http.client.HTTPSConnection(api, context=context, timeout=PATIENCE)
        body = {"kind": "sidecar", "service": "s", "address": "127.0.0.1", "inbound_port": 1, "app_port": 1}
        connection.request("PUT", "/v1/registration", json.dumps(body), {"meshd-node": node})
        answer = connection.getresponse()
        assert answer.status == 200, answer.read()
        connection.close()

    return register


def test_deaths_in_the_middle_of_writing(tmp_path: Path) -> None:
    store, state = tmp_path / "store", tmp_path / "control"
    store.mkdir()
    (store / "ingress.yaml").write_text(answering(8080, "first"))
    numbers = count()

    def control(listen: str = "127.0.0.1:0") -> AbstractContextManager[Program]:
        where = ("--store", str(store), "--state", str(state), "--listen", listen, "--console", "off")
        return running_forked(tmp_path, "control", *where)

    door = ("gateway", "--port", "8080=127.0.0.1:0", "--state", str(tmp_path / "gateway"), *QUIET)
    with control():
        # This life ends while the authority is made.
        deadline = time.monotonic() + PATIENCE
        while not state.exists():
            assert time.monotonic() < deadline
    with ExitStack() as stack:
        with control() as components:
            pin = components.wait_for(r"ca_hash=(\S+)")[1]
            api = components.wait_for(r"api=https://(127\.0\.0\.1:\d+)")[1]
            gateway = stack.enter_context(running_forked(tmp_path, *door))
            port = gateway_port(gateway)
        register = registrar(api, tmp_path / "gateway" / "identity.json")
        tally = stack.enter_context(under_load(port, keeping=2, fresh=1, http2=1))
        for _ in range(DEATHS):
            with control(api) as components:
                assert components.wait_for(r"ca_hash=(\S+)")[1] == pin
                die_writing(components, store, state, numbers, register)
            assert ERROR_LINE.search(components.text) is None, components.text
            for path in state.rglob("*.json"):
                json.loads(path.read_bytes())
        with control(api) as components:
            components.wait_for(r"ca_hash=(\S+)")
            last = next(numbers)
            change(store, state, last)
            gateway.wait_for(r"(?s)failed.*(?:control plane responds|poll works again)")
            waiting = Waiting()
            while being_written(state):
                waiting.pause("what the dead had begun is still there")
            tokens = TokenStore(state / "tokens", time.time).list()
            assert [each.service_account for each in tokens] == [f"account-{each}" for each in range(last + 1)]
            assert components.stop() == 0
            assert ERROR_LINE.search(components.text) is None, components.text
        assert tally.failures == []
        assert tally.statuses == {200}
        assert "Traceback" not in gateway.text
