"""One process follows another: real processes, real sockets."""

from __future__ import annotations

import os
import signal
import socket
from contextlib import AbstractContextManager
from pathlib import Path

import pytest

from tests.app.gateways import ONLY_HEALTH, addresses_of, gateway_arguments
from tests.support.system.http import get
from tests.support.system.programs import Program, finished_forked, running_forked

pytestmark = pytest.mark.slow


def gateway(home: Path, text: str, *flags: str) -> AbstractContextManager[Program]:
    return running_forked(home, *gateway_arguments(home, text), *flags)


def test_a_successor_has_the_same_ports(tmp_path: Path) -> None:
    with gateway(tmp_path, "one") as old:
        addresses = addresses_of(old)
        assert get(f"http://{addresses[0]}/") == "one"
        with gateway(tmp_path, "two", "--takeover") as new:
            assert addresses_of(new) == addresses
            new.wait_for(f"took over .*from={old.process.pid}")
            assert old.wait() == 0
            assert get(f"http://{addresses[0]}/") == "two"
            assert get(f"http://{addresses[1]}/healthz/ready") == "LIVE\n"
            with gateway(tmp_path, "three", "--takeover") as newest:
                assert addresses_of(newest) == addresses
                assert new.wait() == 0
                assert get(f"http://{addresses[0]}/") == "three"
                assert newest.stop() == 0
    assert list((tmp_path / "run" / "takeover").iterdir()) == []


def test_nobody_to_take_over_from(tmp_path: Path) -> None:
    with gateway(tmp_path, "one", "--takeover") as program:
        addresses_of(program)
        assert "there is no process to take over from: starting normally" in program.text
        assert program.stop() == 0


def test_another_proxy_is_left_alone(tmp_path: Path) -> None:
    with gateway(tmp_path, "one") as other:
        addresses_of(other)
        with gateway(tmp_path, "two", "--name", "second", "--takeover") as program:
            addresses_of(program)
            assert "there is no process to take over from" in program.text
            assert program.stop() == 0
        assert get(f"http://{addresses_of(other)[0]}/") == "one"
        assert other.stop() == 0


def test_several_of_one_name_are_refused(tmp_path: Path) -> None:
    with gateway(tmp_path, "one") as one, gateway(tmp_path, "one") as other:
        addresses_of(one)
        addresses_of(other)
        code, text = finished_forked(tmp_path, *gateway_arguments(tmp_path, "two"), "--takeover")
        assert code == 78
        assert "several processes run as gateway istio-system/istio-ingressgateway" in text
        assert get(f"http://{addresses_of(one)[0]}/") == "one"


def test_a_successor_that_cannot_start_changes_nothing(tmp_path: Path) -> None:
    with gateway(tmp_path, "one") as old, socket.create_server(("127.0.0.1", 0)) as taken:
        address = addresses_of(old)[0]
        port = taken.getsockname()[1]
        arguments = gateway_arguments(tmp_path, "one")
        code, text = finished_forked(tmp_path, *arguments, "--port", f"81=127.0.0.1:{port}", "--takeover")
        assert code == 78, text
        assert "taking over" in text
        broken = gateway_arguments(tmp_path, "broken")
        (tmp_path / "broken.yaml").write_text("a: [")
        code, text = finished_forked(tmp_path, *broken, "--takeover")
        assert code == 65, text
        old.wait_for(
            "(?s)the new process failed to start; this one keeps running.*the new process failed to start; this one keeps running"
        )
        assert get(f"http://{address}/") == "one"
        with gateway(tmp_path, "two", "--takeover") as new:
            assert addresses_of(new)[0] == address
            assert old.wait() == 0
            assert get(f"http://{address}/") == "two"


def test_a_sidecar_is_followed_by_the_one_of_the_same_upstream(tmp_path: Path) -> None:
    plain = ("--inbound", "127.0.0.1:0", "--outbound", "127.0.0.1:0", "--health", "off", *ONLY_HEALTH)
    with (
        running_forked(tmp_path, "sidecar", "--upstream", ":1", *plain) as one,
        running_forked(tmp_path, "sidecar", "--upstream", ":2", *plain) as other,
    ):
        inbound = [program.wait_for(r"ready .*virtualInbound=(\S+)")[1] for program in (one, other)]
        with running_forked(tmp_path, "sidecar", "--upstream", ":2", *plain, "--takeover") as new:
            assert new.wait_for(r"ready .*virtualInbound=(\S+)")[1] == inbound[1]
            assert other.wait() == 0
            version = ("--label", "version=v1")
            with running_forked(tmp_path, "sidecar", "--upstream", ":2", *plain, *version, "--takeover") as newest:
                assert newest.wait_for(r"ready .*virtualInbound=(\S+)")[1] == inbound[1]
                newest.wait_for("took over ")
            assert one.process.poll() is None


@pytest.mark.skipif(os.geteuid() != 0, reason="needs another user")
def test_another_user_gets_nothing(tmp_path: Path) -> None:
    with gateway(tmp_path, "one") as old:
        addresses_of(old)
        (place,) = (tmp_path / "run" / "takeover").iterdir()
        assert place.stat().st_mode & 0o077 == 0
        # Even when somebody opens the door.
        place.chmod(0o777)
        place.parent.chmod(0o777)
        pid = os.fork()
        if not pid:
            code = 1
            try:
                os.chdir(place.parent)
                os.setuid(65534)
                with socket.socket(socket.AF_UNIX) as sock:
                    sock.connect(place.name)
                    code = 0 if sock.recv(100) == b"" else 2
            finally:
                os._exit(code)
        assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 0
        old.wait_for("another user has requested this process's sockets")
        old.signal(signal.SIGTERM)
        assert old.wait() == 0
