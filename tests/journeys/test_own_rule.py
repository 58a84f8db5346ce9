"""An Adapter in real proxies: one process and two, a file that changes, and a function that never returns."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.support.builders.resources import resource
from tests.support.disturbances.plan import LastPart
from tests.support.disturbances.processes import disturb
from tests.support.system.http import fetch
from tests.support.system.ports import free_port
from tests.support.system.programs import answering, running_forked, until

pytestmark = pytest.mark.slow

ADAPTER = resource("Adapter", "mine", "{file: mine.py, timeout: 50ms}", api="meshd.dev/v1", namespace="istio-system")
RULE = "from meshd.policy import Answer\n\ndef adapter(request):\n    %s\n"


def fetched(port: int, headers: dict[str, str]) -> tuple[int, bytes]:
    response = fetch(f"http://127.0.0.1:{port}/", **headers)
    return response.status, response.text.encode()


@pytest.mark.parametrize("workers", ["1", "2"])
@pytest.mark.sample(1)
def test_a_rule_of_this_machine(tmp_path: Path, workers: str, last_part: LastPart) -> None:
    port = free_port()
    code = tmp_path / "code"
    code.mkdir()
    rule = code / "mine.py"
    rule.write_text(RULE % 'return Answer(418, "no") if request.headers.get("x-no") else None')
    (tmp_path / "gw.yaml").write_text(answering(80) + ADAPTER)
    flags = ("--config", "gw.yaml", "--port", f"80=127.0.0.1:{port}", "--adapters", "code", "--workers", workers)
    with running_forked(tmp_path, "gateway", *flags) as gateway:
        gateway.wait_for("INFO ready")
        assert fetched(port, {})[0] == 200
        assert fetched(port, {"x-no": "1"}) == (418, b"no")
        disturb(last_part, [gateway], lambda: fetched(port, {"x-no": "1"}) == (418, b"no"))
        rule.write_text(RULE % "while True: pass")
        os.utime(rule, (1, 1))
        until(lambda: fetched(port, {})[0] == 500, "the changed file is not loaded")
        gateway.wait_for("did not return within 0.05 s")
