"""Two control planes whose store is one etcd: what is applied at one is live at the proxies of the other."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.disturbances.plan import LastPart
from tests.support.disturbances.processes import disturb
from tests.support.servers.etcd import Etcd, needs_etcd
from tests.support.system.http import text_or_status
from tests.support.system.ports import free_port
from tests.support.system.programs import QUIET, answering, finished, running, running_control, until

pytestmark = pytest.mark.slow


@needs_etcd
@pytest.mark.undisturbed("replica", reason="the control planes share only the store")
def test_what_is_applied_at_one_is_live_at_the_other(tmp_path: Path, last_part: LastPart) -> None:
    one, other = tmp_path / "one", tmp_path / "other"
    for home in (one, other):
        home.mkdir()
        (home / "door.yaml").write_text(answering(80, f"said at {home.name}"))
    with Etcd(tmp_path / "etcd") as server:
        store = f"etcd://127.0.0.1:{server.port}/shop"
        with running_control(one, "--store", store) as first, running_control(other, "--store", store) as second:
            port = free_port()
            with running(other, "gateway", "--port", f"80=127.0.0.1:{port}", *QUIET) as gateway:
                gateway.wait_for("INFO ready")
                assert finished(one, "apply", "-f", "door.yaml")[0] == 0
                assert finished(other, "wait")[0] == 0
                assert text_or_status(f"http://127.0.0.1:{port}") == "said at one"
                code, text = finished(other, "apply", "-f", "door.yaml", "--wait")
                assert (code, "the only proxy runs version" in text) == (0, True), text
                assert text_or_status(f"http://127.0.0.1:{port}") == "said at other"
                assert finished(one, "diff", "-f", "door.yaml")[0] == 1
                server.kill()
                code, text = finished(one, "rollback")
                assert (code, "etcd" in text) == (1, True), text
                assert finished(one, "get", "vs", "answer")[0] == 0
                server.start()
                until(lambda: finished(one, "rollback")[0] == 0)
                until(lambda: "rollback to" in finished(other, "history")[1])
                until(lambda: text_or_status(f"http://127.0.0.1:{port}") == "said at one")
                disturb(
                    last_part,
                    [first, second, gateway],
                    lambda: text_or_status(f"http://127.0.0.1:{port}") == "said at one",
                )
            assert first.stop() == second.stop() == 0
