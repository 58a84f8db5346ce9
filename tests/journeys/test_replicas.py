"""Control planes with a state directory each and one etcd: any can be killed, and all decide as one."""

from __future__ import annotations

import contextlib
import json
import socket
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.builders.resources import resource
from tests.support.mesh.control_client import audit_lines
from tests.support.servers.etcd import Etcd, needs_etcd
from tests.support.system.http import Load, application, status_and_text
from tests.support.system.machines import STATE, ReplicaMachine
from tests.support.system.ports import free_port
from tests.support.system.programs import QUIET, Program, finished, running, until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(300),
    needs_etcd,
    pytest.mark.undisturbed(reason="it kills and replaces its control planes itself"),
]
Sites = tuple[ReplicaMachine, ReplicaMachine, Etcd]


@pytest.fixture
def sites(tmp_path: Path) -> Iterator[Sites]:
    key = tmp_path / "state.key"
    key.write_text("a2V5IG9mIHRlc3RzLCBhIGtleSBvZiB0ZXN0cywgYSE=\n")
    with Etcd(tmp_path / "etcd") as server:
        yield ReplicaMachine(tmp_path / "one", server, key), ReplicaMachine(tmp_path / "other", server, key), server


def proxy(
    stack: ExitStack, home: Path, sites: tuple[ReplicaMachine, ...], made: tuple[str, str], *flags: str
) -> Program:
    home.mkdir()
    where = ("--control", ",".join(site.url for site in sites), "--token", made[0], "--ca-hash", made[1])
    program = stack.enter_context(running(home, "sidecar", *where, *flags, *QUIET))
    program.wait_for("INFO ready")
    return program


def test_one_is_killed_and_nobody_notices(sites: Sites, tmp_path: Path) -> None:
    one, other, _ = sites
    app_port, inbound, outbound, late = (free_port() for _ in range(4))
    with ExitStack() as stack:
        stack.enter_context(application(port=app_port))
        first = one.start(stack)
        both = (one, other)
        # While only the first one runs, it is the one that signs.
        hello = ("--upstream", f":{app_port}", "--inbound", f"127.0.0.1:{inbound}", "--service", "hello")
        hello += ("--outbound", f"127.0.0.1:{free_port()}")
        proxy(stack, tmp_path / "hello", both, one.token("hello"), *hello)
        other.start(stack)
        calling = ("--service", "client", "--outbound", f"127.0.0.1:{outbound}")
        proxy(stack, tmp_path / "client", both, other.token("client"), *calling)
        load = stack.enter_context(Load(f"127.0.0.1:{outbound}", "http://hello/", keep=False))
        load.wait_for(1)
        load.failed.clear()
        time.sleep(1)
        first.kill()
        # Who comes now has a certificate of the other one, and is believed by those who have theirs of the first.
        proxy(
            stack, tmp_path / "late", both, other.token("late"), "--service", "late", "--outbound", f"127.0.0.1:{late}"
        )
        third = stack.enter_context(Load(f"127.0.0.1:{late}", "http://hello/", keep=False))
        third.wait_for(1)
        # It comes back with what it had, and with what has happened meanwhile.
        one.start(stack)
        assert "late" in finished(one.home, "token", "list")[1]
        until(lambda: len(load.good) > 100)
        load.stop()
        assert (load.failed, {each.text for each in load.good}) == ([], {"ok"})


class Cable:
    """Between a control plane and its etcd; it can be pulled out. While ``carries`` is clear, it delivers nothing."""

    def __init__(self, port: int) -> None:
        self._to, self._listener = port, socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self._ends: list[socket.socket] = []
        self.carries = threading.Event()
        self.carries.set()
        self._accepting = threading.Thread(target=self._accept, daemon=True)
        self._accepting.start()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                here, _ = self._listener.accept()
                self._ends.append(here)
                there = socket.create_connection(("127.0.0.1", self._to))
                self._ends.append(there)
                for pair in ((here, there), (there, here)):
                    threading.Thread(target=self._carry, args=pair, daemon=True).start()

    def _carry(self, source: socket.socket, target: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                self.carries.wait()
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)

    def pull(self) -> None:
        self.carries.set()
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        # It may have accepted one more connection.
        self._accepting.join()
        for each in self._ends:
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)
            each.close()


def test_one_without_the_etcd_loses_nobody_his_certificate(sites: Sites, tmp_path: Path) -> None:
    one, other, server = sites
    cable = Cable(server.port)
    one.command = tuple(each.replace(f":{server.port}/", f":{cable.port}/") for each in one.command)
    app_port, outbound = free_port(), free_port()
    with ExitStack() as stack:
        stack.enter_context(application(port=app_port))
        stack.callback(cable.pull)
        for site in (one, other):
            site.command += ("--certificate-ttl", "8s")
            site.start(stack)
        hello = ("--upstream", f":{app_port}", "--inbound", f"127.0.0.1:{free_port()}", "--service", "hello")
        proxies = [
            proxy(stack, tmp_path / name, (one, other), one.token(name), *flags)
            for name, flags in (
                ("hello", (*hello, "--outbound", f"127.0.0.1:{free_port()}")),
                ("client", ("--service", "client", "--outbound", f"127.0.0.1:{outbound}")),
            )
        ]
        load = stack.enter_context(Load(f"127.0.0.1:{outbound}", "http://hello/", keep=False))
        load.wait_for(1)
        load.failed.clear()
        cable.pull()
        before = [program.text.count("certificate obtained") for program in proxies]
        until(
            lambda: all(
                each.text.count("certificate obtained") > 1 + had for each, had in zip(proxies, before, strict=True)
            )
        )
        load.stop()
        assert (load.failed, {each.text for each in load.good}) == ([], {"ok"}), [program.text for program in proxies]
        assert one.ask("meshd1.0123456789abcdef.x")[0] == 503


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("rounds", [1, pytest.param(10, marks=pytest.mark.long)])
def test_a_partition_admits_no_denied_call_and_fails_no_allowed_one(sites: Sites, tmp_path: Path, rounds: int) -> None:
    """In each round, one replica misses a new policy, and then is the only one that runs."""
    *replicas, server = sites
    app_port, inbound, policy = free_port(), f"127.0.0.1:{free_port()}", tmp_path / "policy.yaml"
    with ExitStack() as stack:
        stack.enter_context(application(port=app_port))
        cables = [Cable(server.port) for _ in replicas]
        for site, cable in zip(replicas, cables, strict=True):
            site.command = tuple(each.replace(f":{server.port}/", f":{cable.port}/") for each in site.command)
            stack.callback(cable.pull)
        programs = [site.start(stack) for site in replicas]
        flags = ("--upstream", f":{app_port}", "--inbound", inbound, "--outbound", f"127.0.0.1:{free_port()}")
        token = replicas[0].token("hello")
        sidecar = proxy(stack, tmp_path / "hello", tuple(replicas), token, "--service", "hello", *flags)
        allowed = stack.enter_context(Load(inbound, pause=0.05))

        def partition(cut: int, other: int, path: str) -> None:
            cables[cut].carries.clear()
            rule = {"to": [{"operation": {"ports": [str(app_port)], "paths": [path]}}]}
            policy.write_text(resource("AuthorizationPolicy", "deny", {"action": "DENY", "rules": [rule]}))
            until(lambda: finished(replicas[other].home, "apply", "-f", str(policy))[0] == 0)
            until(lambda: status_and_text(f"http://{inbound}{path}")[0] == 403)
            with Load(inbound, path, pause=0.05) as denied:
                logged = len(sidecar.text)
                programs[other].kill()
                until(lambda: "may have an older configuration" in sidecar.text[logged:] or denied.good)
                cables[cut].carries.set()
                programs[other] = replicas[other].start(stack)
                allowed.wait_for(20)
            assert (denied.good, {each.status for each in denied.failed}) == ([], {403})

        for number in range(rounds):
            partition(number % 2, 1 - number % 2, f"/denied-{number}")
        allowed.stop()
        assert allowed.failed == []


def told_by_owner(site: ReplicaMachine) -> list[str]:
    events = audit_lines(site.home / STATE)
    return [each["event"] for each in events if each.get("by") == "owner"]


def test_tokens_and_bans_hold_for_all(sites: Sites) -> None:
    one, other, server = sites
    with ExitStack() as stack:
        programs = [site.start(stack) for site in (one, other)]
        token, _ = one.token("web")
        with ThreadPoolExecutor() as pool:
            answers = list(pool.map(lambda site: site.ask(token), (one, other)))
        assert sorted(status for status, _ in answers) == [200, 403]
        assert "has been used already" in max(answers)[1]
        # A ban is known to the other before the command ends, and so are the certificates that go with it.
        token, _ = one.token("web")
        code, text = finished(other.home, "cert", "ban", "default/web", "--reason", "stolen")
        assert (code, "certificates that are still valid: 1" in text) == (0, True), text
        status, text = one.ask(token)
        assert (status, "is banned from the mesh: stolen" in text) == (403, True), text
        # Whoever did it, on whichever machine; what the other one did is heard of a moment later.
        until(lambda: told_by_owner(one) == ["token_created", "token_created", "banned"])
        # Without an etcd nobody decides, and everybody says so; later it goes on.
        token, _ = one.token("shop")
        server.kill()
        status, text = one.ask(token)
        assert (status, "shared state of the control planes cannot be read or written" in text) == (503, True), text
        assert finished(one.home, "cert", "banned")[0] == 0
        until(lambda: "the shared state of the control planes cannot be" in finished(one.home, "ca", "show")[1])
        code, text = finished(one.home, "cert", "ban", "default/shop")
        assert (code, "as soon as etcd responds" in text) == (4, True), text
        server.start()
        until(lambda: "default/sa/shop" in finished(other.home, "cert", "banned")[1])
        assert other.ask(token)[0] == 403
        for program in programs:
            assert program.stop() == 0
            assert "Traceback" not in program.text


def test_a_state_moves_into_an_etcd_and_out_again(sites: Sites, tmp_path: Path) -> None:
    one, other, _ = sites
    store, key = one.command[2], one.command[4]
    access = ("--store", store, "--state-key", key)
    alone = ("control", "--store", "mesh", "--listen", "127.0.0.1:0", "--console", "off")
    (one.home / "mesh").mkdir()
    with running(one.home, *alone) as program:
        program.wait_for("INFO serving")
        token, pin = one.token("web")
        program.stop()
    state = str(one.home / ".local/state/meshd/control")
    assert finished(one.home, "state", "load", state, *access)[0] == 0
    code, text = finished(one.home, *alone)
    assert (code, "give --state-key FILE" in text) == (78, True), text
    code, text = finished(one.home, "token", "create", "--service-account", "web")
    assert (code, "no control plane runs with it" in text) == (69, True), text
    with ExitStack() as stack:
        other.start(stack)
        assert other.ask(token)[0] == 200
        assert other.token("web")[1] == pin
        one.start(stack)
    code, text = finished(other.home, "state", "save", "backup", *access)
    assert code == 0, text
    assert "certificate_issued" in (other.home / "backup/audit.log").read_text()
    (other.home / "mesh").mkdir()
    with running(other.home, *alone, "--state", "backup") as program:
        program.wait_for(f"INFO serving.*ca_hash={pin}")
        assert "used" in finished(other.home, "token", "list")[1]
    code, text = finished(other.home, "state", "load", "backup", *access)
    assert (code, "already has a state" in text) == (78, True), text


def test_another_control_plane_continues_a_release(sites, tmp_path):
    both = sorted(sites[:2], key=lambda each: str(each.port))
    deciding, other = both
    outbound = free_port()

    def status(site):
        code, text = finished(site.home, "rollout", "status", "-o", "json")
        return next(iter(json.loads(text)), {}) if code == 0 and text.startswith("[") else {}

    def start(stack, version, code):
        port = free_port()
        stack.enter_context(application(port=port, text=version, status=code))
        flags = ("--upstream", f":{port}", "--inbound", f"127.0.0.1:{free_port()}", "--outbound", "127.0.0.1:0")
        proxy(stack, tmp_path / version, both, other.token("shop"), "--service", "shop", "--version", version, *flags)

    with ExitStack() as stack:
        first = deciding.start(stack)
        other.start(stack)
        (other.home / "rollout.yaml").write_text(resource("Rollout", "shop", "{steps: [50], stable: v1}"))
        assert finished(other.home, "apply", "-f", "rollout.yaml")[0] == 0
        start(stack, "v1", 200)
        proxy(
            stack,
            tmp_path / "client",
            both,
            other.token("client"),
            "--service",
            "client",
            "--outbound",
            f"127.0.0.1:{outbound}",
        )
        start(stack, "v2", 500)
        until(lambda: status(other).get("percent") == 50)
        first.kill()
        with Load(f"127.0.0.1:{outbound}", "http://shop/", pause=0.1):
            until(lambda: status(other).get("phase") == "failed")
        assert finished(other.home, "rollout", "retry", "shop")[0] == 0
        assert finished(other.home, "rollout", "abort", "shop")[0] == 0
        deciding.start(stack)
        until(lambda: status(deciding).get("cause") == "operator")
    events = [each for each in audit_lines(other.home / STATE) if each["event"] == "rollout"]
    expected = [("stable", False), ("progressing", False), ("failed", False), ("progressing", True), ("failed", True)]
    assert [(each["phase"], "by" in each) for each in events] == expected
