"""What a machine that has joined a mesh tells its proxies, and with which identity they begin."""

from __future__ import annotations

import json
import os
import socket
import time
from pathlib import Path
from typing import Any

import attrs
import pytest

from meshd.app.proxy.identity import (
    directory_of,
    has_valid_identity,
    seed_for_control_flag,
    seed_proxy_identity,
    with_joined_identity,
)
from meshd.app.settings import ControlAccess, GatewaySettings, SidecarSettings, Workload
from meshd.app.state import remember_control
from meshd.certs.spiffe.id import SpiffeId
from meshd.certs.spiffe.svid import Identity
from meshd.certs.storage import Keystore
from meshd.cli.join.identity import store_joined_identity
from meshd.control import discovery
from meshd.errors import StartError
from meshd.net.address import Address
from tests.support.builders.pki import HOUR, make_ca
from tests.support.system.programs import finished, running, running_control

CA = make_ca()
ACCESS = ControlAccess("https://10.0.0.1:15012", ca_hash="sha256:x", token="t")
SIDECAR = SidecarSettings(upstream=Address("127.0.0.1", 8080))


def identity(account: str, lasts: float = 24 * HOUR, namespace: str = "default") -> Identity:
    return CA.issue(f"spiffe://cluster.local/ns/{namespace}/sa/{account}", not_after=time.time() + lasts)


@pytest.fixture
def environ(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    found = {"XDG_STATE_HOME": str(tmp_path), "MESHD_RUNTIME_DIR": str(tmp_path / "run")}
    for name, value in found.items():
        monkeypatch.setenv(name, value)
    return found


def join(*identities: Identity) -> None:
    for number, each in enumerate(identities):
        store_joined_identity(ACCESS, each)
        for file in directory_of(SpiffeId.parse(each.spiffe_id), os.environ).iterdir():
            os.utime(file, (number, number))


def test_a_proxy_needs_no_flags(environ: dict[str, str]) -> None:
    assert with_joined_identity(SIDECAR, environ) is SIDECAR, "nobody has joined"
    join(identity("reviews"))
    found = with_joined_identity(SIDECAR, environ)
    assert (found.control.url, found.control.trust_bundle, found.control.token) == (ACCESS.url, CA.root_pem, "")
    assert found.workload == Workload("default", "reviews", "reviews")


def test_what_flags_say_counts(environ: dict[str, str]) -> None:
    join(identity("reviews"))
    for settings in (
        attrs.evolve(SIDECAR, control=ControlAccess("https://10.0.0.2:15012")),
        attrs.evolve(SIDECAR, config=(Path("mesh"),)),
    ):
        assert with_joined_identity(settings, environ) is settings
    named = attrs.evolve(SIDECAR, workload=Workload(service="stars"))
    assert with_joined_identity(named, environ).workload == Workload("default", "reviews", "stars")


def test_a_control_plane_of_this_machine_goes_before(environ: dict[str, str]) -> None:
    join(identity("reviews"))
    discovery.write(
        Path(environ["MESHD_RUNTIME_DIR"]),
        discovery.make_descriptor("https://127.0.0.1:15012", "cluster.local", "", "s"),
    )
    assert with_joined_identity(SIDECAR, environ) is SIDECAR


def test_several_identities(environ: dict[str, str]) -> None:
    join(identity("details"), identity("ratings", namespace="shop"), identity("reviews"))

    def account(**message: Any) -> str:
        return with_joined_identity(
            attrs.evolve(SIDECAR, workload=Workload(**message)), environ
        ).workload.service_account

    assert account() == "reviews", "the last one"
    assert account(service="details") == "details"
    assert account(service="stars") == "reviews"
    assert account(service_account="details") == "details"
    assert account(namespace="shop") == "ratings"
    with pytest.raises(
        StartError, match=r"joined as default/reviews, shop/ratings, default/details, not as default/web"
    ):
        account(service_account="web")


def test_who_serves_nothing_gets_no_service(environ: dict[str, str]) -> None:
    join(identity("web"))
    assert with_joined_identity(SidecarSettings(), environ).workload.service == ""
    assert with_joined_identity(GatewaySettings(), environ).workload.service_account == "web"
    join(identity("web"), identity("default"))
    assert with_joined_identity(SIDECAR, environ).workload.service == ""


def test_an_identity_to_begin_with(environ: dict[str, str], tmp_path: Path) -> None:
    first, state = identity("reviews"), tmp_path / "meshd/sidecar/one"
    join(first)
    access = with_joined_identity(SIDECAR, environ).control

    def begin(where: Path, now: float = 0) -> str:
        seed_proxy_identity(access, where, now or time.time())
        remember_control(where, access)
        return (
            str(json.loads((where / "identity.json").read_text())["serial"])
            if (where / "identity.json").exists()
            else ""
        )

    assert begin(state) == first.serial
    renewed = identity("reviews", lasts=48 * HOUR)
    store = Keystore.open(state)
    store.save_identity(renewed)
    assert begin(state) == renewed.serial, "its own is kept"
    tomorrow = time.time() + 25 * HOUR
    assert begin(tmp_path / "meshd/sidecar/two", tomorrow) == renewed.serial, "another proxy has renewed it"
    assert begin(tmp_path / "meshd/sidecar/three", tomorrow + 48 * HOUR) == ""
    # Another mesh, in which the same name is somebody else.
    store_joined_identity(attrs.evolve(ACCESS, url="https://10.0.0.2:15012"), identity("reviews"))
    access = with_joined_identity(SIDECAR, environ).control
    assert begin(state) != renewed.serial


@pytest.mark.parametrize(
    ("url", "account", "used"),
    [
        (ACCESS.url, "reviews", True),
        (f"https://10.0.0.2:15012,{ACCESS.url}", "reviews", True),
        ("https://10.0.0.2:15012", "reviews", False),
        (ACCESS.url, "ratings", False),
    ],
)
def test_a_proxy_with_the_control_flag_uses_only_its_own_identity(
    environ: dict[str, str], caplog: pytest.LogCaptureFixture, url: str, account: str, used: bool
) -> None:
    state = Path(environ["XDG_STATE_HOME"]) / "meshd/sidecar/one"
    join(identity("reviews"))
    seed_for_control_flag(ControlAccess(url), Workload("default", account), state, time.time(), environ)
    assert has_valid_identity(state, time.time()) is used
    assert (f"only for default/reviews at {ACCESS.url}" in caplog.text) is not used


@pytest.mark.parametrize(("lasts", "kept"), [(HOUR, True), (60, False)])
def test_a_proxy_with_the_control_flag_replaces_only_an_expired_certificate(
    environ: dict[str, str], tmp_path: Path, lasts: float, kept: bool
) -> None:
    state, own, joined = tmp_path / "meshd/sidecar/one", identity("reviews", lasts), identity("reviews")
    store = Keystore.open(state)
    store.save_identity(own)
    store.close()
    join(joined)
    seed_for_control_flag(ControlAccess(ACCESS.url), Workload("default", "reviews"), state, time.time() + 120, environ)
    assert json.loads((state / "identity.json").read_text())["serial"] == (own if kept else joined).serial


@pytest.mark.slow
def test_joining(tmp_path: Path) -> None:
    here, there = tmp_path / "here", tmp_path / "there"
    there.mkdir()
    with socket.create_server(("127.0.0.1", 0)) as application, running_control(here) as control:
        api = control.wait_for(r"api=(https://\S+)")[1]
        made = json.loads(finished(here, "token", "create", "--service-account", "reviews", "-o", "json")[1])
        assert made["join"].endswith(f":{api.rpartition(':')[2]}#{made['ca_hash']}")
        url = f"{api}#{made['ca_hash']}"
        assert finished(there, "join", api, made["token"])[0] == 2
        code, message = finished(there, "join", f"{api}#sha256:{'0' * 64}", made["token"])
        assert (code, "sha256:" in message) == (78, True)
        code, message = finished(there, "join", url, made["token"])
        assert (code, "joined https://127.0.0.1:" in message) == (0, True), message
        assert "been used already" in finished(there, "join", url, made["token"])[1]
        ports = ("--inbound", "127.0.0.1:0", "--outbound", "127.0.0.1:0", "--admin", "127.0.0.1:0")
        upstream = ("--upstream", f":{application.getsockname()[1]}")
        with running(there, "sidecar", *upstream, *ports, "--health", "off", "--stats", "off") as sidecar:
            sidecar.wait_for("ready pid")
            rows = json.loads(finished(here, "proxy-status", "-o", "json")[1])
            assert [row["name"].partition(".")[0] for row in rows] == ["reviews"]
        flagged = ("--control", api, "--service", "reviews", "--state", str(there / "flagged"))
        with running(there, "sidecar", *upstream, *ports, *flagged, "--health", "off", "--stats", "off") as sidecar:
            sidecar.wait_for("ready pid")
    assert finished(there, "join", url, made["token"])[0] == 69
