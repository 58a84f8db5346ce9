"""A sidecar and its control plane as processes: found without a flag, joined by token, refused for good reasons."""

from __future__ import annotations

import json
import shutil
import socket
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshd import __version__
from meshd.app.proxy.gateway import CONTROL_TIMEOUT
from meshd.app.settings import ControlAccess
from meshd.app.state import remember_control
from meshd.certs.x509.crypto import describe, key_to_pem
from meshd.disk import files
from tests.support.builders.pki import make_ca
from tests.support.system.programs import (
    NO_SERVERS,
    Program,
    Waiting,
    ca_hash,
    control_arguments,
    finished,
    run_until,
    running_control,
    until,
)
from tests.support.system.programs import running_forked as running

pytestmark = pytest.mark.slow

OBTAINED = "certificate obtained identity=spiffe://cluster.local/ns/default/sa"
SIDECAR = ("sidecar", "--upstream", ":1", "--inbound", "127.0.0.1:0", "--outbound", "127.0.0.1:0", *NO_SERVERS)


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("mesh")


@pytest.fixture(scope="module")
def control(home: Path) -> Iterator[Program]:
    with running_control(home) as program:
        yield program
        assert program.stop() == 0


def url(control: Program) -> str:
    return control.wait_for(r"api=(https://\S+)")[1]


def trusting(control: Program) -> tuple[str, ...]:
    return ("--control", url(control), "--ca-hash", ca_hash(control))


def token(home: Path, account: str, *more: str) -> str:
    code, text = finished(home, "token", "create", "--service-account", account, "-o", "json", *more)
    assert code == 0, text
    return str(json.loads(text)["token"])


def test_without_a_flag(home: Path, control: Program) -> None:
    with running(home, *SIDECAR, "--service", "plain") as program:
        program.wait_for("found a control plane on this machine")
        program.wait_for(f"{OBTAINED}/plain")
        program.wait_for("INFO ready")
        waiting = Waiting()
        row: dict[str, str] = {}
        # The proxy reports its configuration with its next request to the control plane.
        while row.get("status") != "SYNCED":
            waiting.pause(row)
            code, text = finished(home, "proxy-status", "plain", "-o", "json")
            assert code == 0, text
            (row,) = json.loads(text)
        code, text = finished(home, "check")
        assert (code, "no application listens at 127.0.0.1:1\n" in text) == (1, True), text
        assert row["service_account"] == "plain"
        assert row["release"] == __version__
        assert program.stop() == 0
    control.wait_for(r"node (left|removed|deregistered|gone)\S* .*plain|plain.*(left|removed|gone)")


def test_a_service_that_was_killed_is_remembered_until_it_is_given_up(home: Path) -> None:
    """Its calls must not leave as plain text; and what a killed client leaves behind is no bug of the control plane."""
    home = home / "remembering"
    with running_control(home) as control:
        with running(home, *SIDECAR, "--service", "hello") as program:
            program.wait_for("INFO ready")
            code, text = finished(home, "forget", "hello")
            assert (code, text) == (1, "meshd: hello is not a stopped service or proxy; there is nothing to remove\n")
        control.wait_for("MD0092 Service default/hello")
        code, text = finished(home, "proxy-status")
        assert (code, "`meshd forget hello.default.svc.cluster.local`" in text) == (0, True), text
        code, text = finished(home, "forget", "hello")
        assert (code, text.startswith("meshd: hello.default.svc.cluster.local is removed")) == (0, True), text
        assert "hello" not in finished(home, "proxy-status")[1]
        assert control.stop() == 0
        assert "ERROR" not in control.text


def test_proxies_may_be_started_before_their_control_plane(tmp_path: Path) -> None:
    """A sidecar beside a service lets everything through until then, one of a client waits, and so does a gateway."""
    client = ("sidecar", "--service", "client", "--outbound", "127.0.0.1:0", *NO_SERVERS)
    door = ("gateway", "--port", "80=127.0.0.1:0", *NO_SERVERS)
    started = time.monotonic()
    with (
        running(tmp_path, *SIDECAR, "--service", "hello") as service,
        running(tmp_path, *client) as waiting,
        running(tmp_path, *door) as gateway,
    ):
        service.wait_for("this is a plain proxy, without mutual TLS or policies")
        service.wait_for("no application listens at 127.0.0.1:1, the address of --upstream")
        service.wait_for("INFO ready")
        for program in waiting, gateway:
            program.wait_for("not ready yet: you have no running control plane on this machine yet")
        with running_control(tmp_path) as control:
            for program, name in (service, "hello"), (waiting, "client"):
                program.wait_for(f"{OBTAINED}/{name}")
            waiting.wait_for("INFO ready")
            # On a busy machine, a control plane needs longer to start than a new gateway waits for it.
            if gateway.wait_for("certificate obtained|a gateway needs")[0] == "a gateway needs":
                assert time.monotonic() - started >= CONTROL_TIMEOUT
                gateway.wait()
                gateway.start()
            until(lambda: finished(tmp_path, "proxy-status")[1].count("SYNCED") >= 3)
            assert service.stop() == waiting.stop() == control.stop() == 0


def test_the_inbound_port_opens_when_the_sidecar_joins(tmp_path: Path) -> None:
    """Until then, only this machine can use it. The other loopback addresses stand for other machines."""
    default = ("sidecar", "--upstream", ":1", "--service", "hello", "--outbound", "127.0.0.1:0", *NO_SERVERS)
    with running(tmp_path, *default) as program:
        program.wait_for("WARNING .*it accepts requests only from this machine.*`meshd control`.*`meshd join`")
        port = int(program.wait_for(r"virtualInbound=127\.0\.0\.1:(\d+)")[1])
        assert (accepts("127.0.0.1", port), accepts("127.0.0.2", port)) == (True, False)
        with running_control(tmp_path) as control:
            program.wait_for("configuration applied version=[0-9a-f]{64}")
            assert (accepts("127.0.0.1", port), accepts("127.0.0.2", port)) == (True, True)
            assert program.stop() == control.stop() == 0
    # This machine now belongs to a mesh, so a new service waits.
    reason = "this machine has joined a mesh before, so this sidecar waits"
    run_until(tmp_path, (*default, "--service", "new"), reason, "not ready yet")
    with running(tmp_path, *default, "--service", "new", "--plain") as program:
        port = int(program.wait_for(r"virtualInbound=:(\d+)")[1])
        assert accepts("127.0.0.2", port)
        assert program.stop() == 0


def accepts(host: str, port: int) -> bool:
    try:
        socket.create_connection((host, port), timeout=60).close()
    except ConnectionRefusedError:
        return False
    return True


@pytest.mark.parametrize("kind", ["sidecar", "gateway"])
def test_a_proxy_without_its_first_certificate_starts_again(tmp_path: Path, kind: str) -> None:
    """It was stopped after it had found its control plane. Earlier releases stored the control plane too early."""
    flags = (*SIDECAR, "--service", "s") if kind == "sidecar" else ("gateway", "--port", "80=127.0.0.1:0", *NO_SERVERS)
    state = tmp_path / "proxy"
    remember_control(files.ensure_directory(state), ControlAccess("https://127.0.0.1:15012", trust_bundle="old"))
    with running(tmp_path, *flags, "--state", str(state)) as program:
        program.wait_for("not ready yet: you have no running control plane on this machine yet")
        with running_control(tmp_path) as control:
            program.wait_for("certificate obtained")
            program.wait_for("INFO ready")
            assert program.stop() == control.stop() == 0


def test_a_store_is_analysed_with_what_has_registered_beside_it(tmp_path: Path) -> None:
    """The quickstart's services are never written; another directory is judged by what it holds."""
    for name in ("store", "elsewhere"):
        shutil.copytree(Path(__file__).parents[4] / "examples" / "quickstart", tmp_path / name)
    with running_control(tmp_path):
        v1, v2 = ((*SIDECAR, "--service", "hello", "--version", each) for each in ("v1", "v2"))
        client = ("sidecar", "--service", "client", "--outbound", "127.0.0.1:0", *NO_SERVERS)
        with running(tmp_path, *v1) as one, running(tmp_path, *v2) as two, running(tmp_path, *client) as three:
            for program in one, two, three:
                program.wait_for("INFO ready")
            code, text = finished(tmp_path, "analyze", "store")
            assert code == 0, text
            assert "and 1 service registered with the control plane" in text
            assert "Error" not in text
            assert finished(tmp_path, "analyze", "elsewhere")[0] == 1
            assert finished(tmp_path, "analyze")[0] == 0


def test_by_token(home: Path, control: Program) -> None:
    given = home / "token"
    given.write_text(token(home, "joined") + "\n")
    flags = (*SIDECAR, "--service", "joined", *trusting(control), "--token-file", str(given), "--state", "joined")
    text = run_until(home, flags, f"{OBTAINED}/joined", "INFO ready")
    assert given.read_text().strip() not in text, "a token is never logged"
    # The same proxy starts again from its disk; the token, used by now, is not needed.
    run_until(home, flags, "INFO ready")


def refused(home: Path, *flags: str) -> str:
    code, text = finished(home, *SIDECAR, "--service", "x", "--state", str(home / "refused"), *flags)
    assert code == 78, text
    assert "Traceback" not in text
    lines = [line for line in text.splitlines() if line.startswith("meshd: ")]
    assert len(lines) == 1, text
    return lines[0]


def test_tokens_that_are_no_good(home: Path, control: Program) -> None:
    access = trusting(control)
    used = token(home, "x")
    run_until(home, (*SIDECAR, "--service", "x", *access, "--token", used, "--state", "used"), "certificate obtained")
    assert "used already" in refused(home, *access, "--token", used)
    assert "does not know this join token" in refused(home, *access, "--token", "meshd1.0123456789abcdef." + "x" * 43)
    assert "not a join token" in refused(home, *access, "--token", "nonsense")
    expired = token(home, "x", "--ttl", "1")

    time.sleep(1.1)
    assert "expired" in refused(home, *access, "--token", expired)


def test_another_control_plane_is_not_believed(home: Path, control: Program, tmp_path: Path) -> None:
    other = tmp_path / "other.pem"
    other.write_text(make_ca(name="another mesh").root_pem)
    access = ("--control", url(control), "--token", token(home, "x"))
    refused(home, *access, "--trust-bundle", str(other))
    refused(home, *access, "--ca-hash", "sha256:" + "0" * 64)


def test_a_silent_control_plane_is_waited_for(home: Path) -> None:
    flags = ("--control", "https://127.0.0.1:1", "--ca-hash", "sha256:" + "0" * 64, "--token", "meshd1.x.y")
    run_until(home, (*SIDECAR, "--service", "y", "--state", "silent", *flags), "not ready yet: ")


def test_tokens_are_listed_and_revoked(home: Path, control: Program) -> None:
    code, text = finished(home, "token", "create", "--service-account", "revoked")
    assert code == 0
    secret = text.splitlines()[-1]
    identifier = secret.split(".")[1]
    _, text = finished(home, "token", "list")
    assert identifier in text
    assert secret not in text
    assert finished(home, "token", "revoke", identifier)[0] == 0
    code, text = finished(home, "token", "revoke", identifier)
    assert (code, "no token has the ID" in text) == (1, True)


def test_it_serves_from_disk_while_nobody_answers(tmp_path: Path) -> None:
    flags = (*SIDECAR, "--service", "d", "--state", str(tmp_path / "d"))
    with running_control(tmp_path) as control:
        where = (*trusting(control), "--token", token(tmp_path, "d"))
        run_until(tmp_path, (*flags, *where), "INFO ready")
        control.stop()
    run_until(tmp_path, (*flags, *where), "started with the stored configuration", "INFO ready")
    shutil.rmtree(tmp_path / "d")


def test_the_state_directory_is_private(home: Path, control: Program) -> None:
    for path in [home / "state", *(home / "state").rglob("*"), home / "run", *(home / "run").rglob("*")]:
        mode = path.stat().st_mode & 0o777
        assert mode == (0o700 if path.is_dir() else 0o600), f"{path} is {mode:o}"


def test_a_ca_of_ones_own(tmp_path: Path) -> None:
    """The company's CA signs a meshd CA, which signs workloads: they trust the company's root."""
    company = make_ca(name="company")
    below = company.intermediate(name="mesh")
    for name, text in (("ca-cert", below.pem), ("ca-key", key_to_pem(below.key)), ("chain", company.pem)):
        (tmp_path / f"{name}.pem").write_text(text)
    flags = ("--ca-cert", "ca-cert.pem", "--ca-key", "ca-key.pem")
    with running_control(tmp_path, *flags, "--ca-chain", "chain.pem") as control:
        assert ca_hash(control) == describe(company.pem)[0].pin
        join = ("--control", url(control), "--token", token(tmp_path, "reviews"), "--ca-hash", ca_hash(control))
        run_until(tmp_path, (*SIDECAR, "--service-account", "reviews", *join), f"{OBTAINED}/reviews")
        assert control.stop() == 0
    assert not (tmp_path / "state" / "ca").exists()


@pytest.mark.parametrize(
    ("flags", "code", "message"),
    [
        (("--ca-cert", "a.pem"), 2, "this needs --ca-key"),
        (("--ca-key", "a.pem"), 2, "this needs --ca-cert"),
        (("--ca-chain", "a.pem"), 2, "this needs --ca-cert and --ca-key"),
        (("--ca-cert", "nowhere.pem", "--ca-key", "a.pem"), 78, "--ca-cert nowhere.pem cannot be read: No such file"),
        (("--ca-cert", "a.pem", "--ca-key", "a.pem"), 78, "--ca-cert, --ca-key, --ca-chain: "),
    ],
)
def test_a_ca_that_cannot_be_used(tmp_path: Path, flags: tuple[str, ...], code: int, message: str) -> None:
    (tmp_path / "a.pem").write_text("no certificate")
    found, text = finished(tmp_path, *control_arguments(tmp_path), *flags)
    assert (found, message in text) == (code, True), text
    assert "Traceback" not in text
