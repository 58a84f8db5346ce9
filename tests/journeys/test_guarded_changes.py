"""Bad changes of a real site under steady requests, whose two control planes share a store."""

from __future__ import annotations

import json
import re
from contextlib import ExitStack
from itertools import count
from pathlib import Path

import pytest

from tests.support.builders.resources import http_gateway, ingress_policy, resource
from tests.support.servers.etcd import Etcd, needs_etcd
from tests.support.system.http import Handler, Load, ThreadedServer
from tests.support.system.machines import ReplicaMachine
from tests.support.system.ports import free_port
from tests.support.system.programs import FREE_PORTS, QUIET, finished, running, until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(300),
    needs_etcd,
    pytest.mark.undisturbed(reason="it ends with a configuration that refuses all requests"),
]

ROUTE = """{hosts: ["*"], gateways: [door], http: [{retries: {attempts: 2, retryOn: 5xx},
  route: [{destination: {host: shop, port: {number: 80}}}]}]}"""
ONLY_PUT = ingress_policy("AuthorizationPolicy", "door", "rules: [{to: [{operation: {methods: [PUT]}}]}]")


def rate_limit(limit: str) -> str:
    return ingress_policy("RateLimit", "visitors", f"limits: [{{{limit}}}]")


def unreliable_application() -> ThreadedServer:
    numbers = count(1)

    class EveryFifthFails(Handler):
        def do_GET(self) -> None:
            self.reply(200 if next(numbers) % 5 else 503, b"ok")

    return ThreadedServer(EveryFifthFails)


def test_a_bad_change_is_taken_back_or_reported(tmp_path: Path) -> None:
    key, port = tmp_path / "state.key", free_port()
    key.write_text("a2V5IG9mIHRlc3RzLCBhIGtleSBvZiB0ZXN0cywgYSE=\n")
    with ExitStack() as stack:
        etcd = stack.enter_context(Etcd(tmp_path / "etcd"))
        one, other = (ReplicaMachine(tmp_path / name, etcd, key) for name in ("one", "other"))
        one.start(stack), other.start(stack)
        home = one.home

        def apply(text: str, *flags: str) -> tuple[int, str]:
            (home / "new.yaml").write_text(text)
            return finished(home, "apply", "-f", "new.yaml", *flags)

        application = stack.enter_context(unreliable_application())
        for arguments in (
            ("sidecar", "--service", "shop", "--upstream", f":{application.server_port}", *FREE_PORTS),
            ("gateway", "--port", f"80=127.0.0.1:{port}"),
        ):
            stack.enter_context(running(home, *arguments, *QUIET, forked=True)).wait_for("INFO ready")
        site = http_gateway("door") + resource("VirtualService", "shop", ROUTE)
        until(lambda: apply(site + rate_limit("requests: 1000, per: second"), "--wait")[0] == 0)
        load = stack.enter_context(Load(f"127.0.0.1:{port}", pause=0.1))
        load.wait_for(30)

        def is_reported() -> bool:
            replayed = re.search(r"  (\d+) would get 403", apply(ONLY_PUT, "--dry-run")[1])
            return replayed is not None and int(replayed[1]) >= 30

        until(is_reported)
        load.failed.clear()
        code, text = apply(rate_limit("requests: 1, per: hour"), "--guard", "10m")
        assert (code, "the change was rolled back: istio-system/" in text) == (3, True), text
        assert {getattr(each, "status", each) for each in load.failed} == {429}
        load.wait_for(3)
        assert finished(other.home, "wait")[0] == 0
        history = json.loads(finished(other.home, "history", "-o", "json")[1])
        assert [each["how"].partition(" ")[0] for each in history[:3]] == ["rollback", "apply", "apply"]
        assert history[0]["version"] == history[2]["version"]

        def warning() -> str:
            # On a busy machine, the replay can exceed its time. The change must not be in force for the next try.
            code, text = apply(ONLY_PUT)
            assert code == 0, text
            if "would get 403" not in text:
                assert finished(home, "rollback")[0] == 0
                return ""
            return text

        assert f"meshd: to undo the change: meshd rollback {history[0]['version']}\n" in until(warning)
        assert apply(ONLY_PUT, "--guard", "1s")[0] == 2
