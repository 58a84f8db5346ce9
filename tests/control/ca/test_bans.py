"""Bans: what can be banned, who is refused at the API, and what proxies are told."""

from __future__ import annotations

import errno
import json
import os
import time
from contextlib import closing
from pathlib import Path

import pytest
import trio

from meshd.certs.spiffe.federation import read_banned
from meshd.control.audit import AuditLog, unexpired_certificates
from meshd.control.ca.ban_editor import BanEditor
from meshd.control.ca.bans import IDENTITY, NODE, SERIAL, Ban, Bans, active_bans, check_name, node_names
from meshd.errors import ConfigError, IdentityError
from meshd.protocol.messages.operator import BanRequest
from meshd.protocol.messages.returns import RETURN_PERIOD
from tests.support.mesh.control import LOCAL_SECRET, RunningControl
from tests.support.mesh.control_client import REGISTRATION, Client, audit_lines, identity_of, request

REVIEWS = "spiffe://cluster.local/ns/default/sa/reviews"


def test_a_ban_counts_at_once_and_for_every_reader(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    bans, other = Bans(tmp_path / "bans", time.time), Bans(tmp_path / "bans", time.time)
    assert not bans.changed()
    other.add(Ban(IDENTITY, REVIEWS, 2.0, "stolen"))
    other.add(Ban(NODE, "vm7", 1.0, serials={"ab12": time.time() + 60, "cd34": time.time() - 60}))
    assert [each.name for each in bans.all] == ["vm7", REVIEWS]
    assert bans.identities() == {REVIEWS: "stolen"}, "for explanations"
    assert bans.changed(), "proxies have not been told, whoever else has looked"
    reported = read_banned(bans.text())
    assert not bans.changed()
    assert (reported.identities, reported.serials) == ({REVIEWS}, {0xAB12}), "what has ended is told to nobody"
    assert other.remove(IDENTITY, REVIEWS)
    assert not other.remove(IDENTITY, REVIEWS)
    assert [each.name for each in bans.all] == ["vm7"]
    next((tmp_path / "bans").glob("*.json")).write_text('{"kind": 5}')
    assert read_banned(bans.text()).serials == {0xAB12}, "a corrupt file ends no ban"
    assert "is unreadable" in caplog.text


async def test_the_certificates_of_a_banned_node_are_refused_under_every_name(control: RunningControl) -> None:
    bans, serial = control.authority.bans, identity_of(control).serial
    bans.add(Ban(NODE, "vm7", 1.0, serials={serial: 2.0}))
    with pytest.raises(IdentityError, match="node vm7 is banned"):
        bans.check(REVIEWS, node="vm8", serial=serial)


def test_trouble_with_the_disk_lets_nobody_in(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    bans = Bans(tmp_path / "bans", time.time)
    bans.add(Ban(IDENTITY, REVIEWS, 1.0))
    os.utime(tmp_path / "bans", (100, 100))
    assert len(bans.all) == 1
    with monkeypatch.context() as trouble:

        def refuse(*_: object, **__: object) -> None:
            raise OSError(errno.EMFILE, "Too many open files")

        trouble.setattr(os, "listdir", refuse)
        assert len(bans.all) == 1
        trouble.undo()
        bans.add(Ban(IDENTITY, REVIEWS, 1.0, "said anew"))
        os.utime(tmp_path / "bans", (200, 200))
        trouble.setattr("meshd.disk.files.read", refuse)
        assert len(bans.all) == 1
    assert [each.reason for each in bans.all] == ["said anew"], "and is read as soon as it can be"


@pytest.mark.parametrize(
    ("kind", "name", "stored"),
    [
        (IDENTITY, REVIEWS, REVIEWS),
        (SERIAL, "0A:12:B3:44:55", "a12b34455"),
        (NODE, "reviews.vm.15006", "reviews.vm.15006"),
        (IDENTITY, "spiffe://cluster.local", "whole trust domain"),
        (
            IDENTITY,
            "spiffe://cluster.local/ns/meshd-system/sa/control",
            "identity of the control plane cannot be banned",
        ),
        (SERIAL, "reviews", "not a serial number"),
        (NODE, "../x", "not a valid node name"),
    ],
)
def test_what_can_be_banned(kind: str, name: str, stored: str) -> None:
    try:
        assert check_name(kind, name, "cluster.local") == stored
    except ConfigError as error:
        assert stored in str(error)  # noqa: PT017 - either answer is one


@pytest.mark.parametrize("kind", [IDENTITY, NODE, SERIAL])
async def test_the_api_refuses_who_is_banned_with_the_reason(control: RunningControl, kind: str) -> None:
    mine = identity_of(control)
    client = Client(control, mine)
    headers = {"meshd_node": "vm7"}
    assert (await client.ask("POST", "/v1/certificates", request(), **headers)).status == 200
    name = {IDENTITY: REVIEWS, NODE: "vm7", SERIAL: mine.serial}[kind]
    serials = {mine.serial: mine.not_after} if kind == SERIAL else {}
    Bans(control.state / "bans", control.clock).add(Ban(kind, name, control.clock(), "stolen", serials))
    assert control.authority.lists_changed()
    assert control.authority.reload() is (kind != NODE), "a node without certificates is nobody to refuse"
    for method, path, body in (("POST", "/v1/certificates", request()), ("PUT", "/v1/registration", REGISTRATION)):
        answer = await client.ask(method, path, body, **headers)
        assert (answer.status, answer.code) == (403, "banned")
        assert ": stolen; `meshd cert unban`" in answer.json["message"]
    # A new token makes no other of an identity, nor of a node.
    joining = await Client(control).ask(
        "POST", "/v1/certificates", request(), authorization=f"Bearer {control.token()}", **headers
    )
    assert joining.status == (200 if kind == SERIAL else 403)
    other = Client(control, identity_of(control, "ratings"))
    assert (await other.ask("POST", "/v1/certificates", request(), meshd_node="vm8")).status == 200


def test_what_lives_is_found_in_every_part_of_the_log(tmp_path: Path) -> None:
    import gzip

    def line(serial: str, not_after: float) -> bytes:
        row = {
            "event": "certificate_issued",
            "identity": REVIEWS,
            "serial": serial,
            "not_after": not_after,
            "node": "n",
        }
        return json.dumps(row, separators=(",", ":")).encode() + b"\n"

    (tmp_path / "audit.log").write_bytes(line("1", 100.0) + b'{"event":"certificate_issued","iden\n' + line("2", 5.0))
    (tmp_path / "audit.log.1").write_bytes(b'{"event":"certificate_refused"}\n' + line("3", 100.0))
    (tmp_path / "audit.log.2.gz").write_bytes(gzip.compress(line("4", 100.0)))
    assert sorted(each.serial for each in unexpired_certificates(tmp_path / "audit.log", 10.0)) == ["1", "3", "4"]


async def test_an_admin_bans_from_elsewhere(control: RunningControl) -> None:
    mine = identity_of(control)
    client = Client(control, mine)
    assert (await client.ask("POST", "/v1/certificates", request(), meshd_node="vm7")).status == 200
    assert (await client.ask("POST", "/v1/bans", {"what": "default/reviews"})).code == "not_admin"
    admin = {"authorization": f"Bearer {LOCAL_SECRET}"}
    asked = {"what": "default/reviews", "reason": "stolen"}
    (made,) = (await Client(control).ask("POST", "/v1/bans", asked, **admin)).json["bans"]
    assert (made["kind"], made["name"], made["certificates"]) == (IDENTITY, REVIEWS, 1)
    assert (await Client(control).ask("POST", "/v1/bans", {"node": "vm7"}, **admin)).json["bans"][0][
        "certificates"
    ] == 1
    assert control.authority.bundle.banned == ""
    assert control.authority.reload()
    assert (await client.ask("PUT", "/v1/registration", REGISTRATION)).code == "banned"
    listed = (await Client(control).ask("GET", "/v1/bans", **admin)).json["bans"]
    assert [each["name"] for each in listed] == [REVIEWS, "vm7"]
    for status in (200, 400):
        assert (await Client(control).ask("POST", "/v1/bans/lift", {"what": REVIEWS}, **admin)).status == status
    assert (await Client(control).ask("POST", "/v1/bans", {"what": "x"}, **admin)).status == 400
    events = audit_lines(control.state)
    assert [each["name"] for each in events if each["event"] == "banned"] == [REVIEWS, "vm7"]


@pytest.mark.parametrize(("now", "seen"), [(100.5, 2), (200, 1)])
def test_only_an_old_directory_with_the_same_time_is_not_read_again(tmp_path, monkeypatch, now, seen):
    monkeypatch.setattr(time, "time", lambda: now)
    bans = Bans(tmp_path, time.time)
    for name in ("a", "b"):
        (tmp_path / (name * 37)).touch()
    for name in ("a", "b"):
        # On tmpfs and Btrfs, the size of a directory follows the number or the length of its names.
        (tmp_path / (name * 37)).unlink()
        bans.add(Ban(IDENTITY, REVIEWS + name, 1.0))
        os.utime(tmp_path, (100, 100))
        found = bans.all
    assert (len(found), len(read_banned(bans.text()).identities)) == (seen, 2)


def test_only_the_ban_of_expired_certificates_ends():
    bans = (Ban(NODE, "a", 0), Ban(SERIAL, "b", 0, serials={"1": 1, "2": 3}), Ban(SERIAL, "c", 0, serials={"1": 1}))
    assert active_bans(bans, 2 + RETURN_PERIOD) == bans[:2]


def test_too_many_bans_are_an_error_and_a_temporary_file_is_no_ban(tmp_path, monkeypatch):
    bans = Bans(tmp_path, time.time)
    bans.add(Ban(IDENTITY, REVIEWS, 1.0))
    monkeypatch.setattr("meshd.control.ca.bans.MAX_PEM_SIZE", 10)
    with pytest.raises(IdentityError, match="more than proxies can receive"):
        bans.text()
    with monkeypatch.context() as removal:
        removal.setattr("meshd.disk.files.read", lambda _path, limit: None)
        assert not Bans(tmp_path, time.time).all
    next(tmp_path.glob("*.json")).rename(tmp_path / ".temporary")
    assert not bans.all


@pytest.mark.parametrize("kind", [NODE, SERIAL])
async def test_proxies_get_the_serial_numbers_of_a_ban(control: RunningControl, kind: str, monkeypatch) -> None:
    await Client(control, identity_of(control)).ask(
        "POST", "/v1/certificates", request(), meshd_node="reviews.vm.15006"
    )
    (issued,) = unexpired_certificates(control.state / "audit.log", 0)
    target = {"node": "reviews.vm.15006"} if kind == NODE else {"what": issued.serial}
    # The line of another control plane arrives late.
    late = trio.Path((control.state / "audit.log").rename(control.state / "late"))
    monkeypatch.setattr(
        type(control.authority.agreement), "wait_log", lambda _: late.rename(control.state / "audit.log")
    )
    for path, serials in (("/v1/bans", {int(issued.serial, 16)}), ("/v1/bans/lift", set())):
        response = await Client(control).ask("POST", path, target, authorization=f"Bearer {LOCAL_SECRET}")
        assert read_banned(control.authority.bans.text()).serials == serials
        assert not serials or response.json["bans"][0]["certificates"] == 1
    assert audit_lines(control.state)[-1]["event"] == "unbanned"


async def test_the_authority_refuses_a_banned_identity_and_reports_unsent_bans(control, monkeypatch) -> None:
    control.authority.bans.add(Ban(IDENTITY, REVIEWS, 1.0))
    with pytest.raises(IdentityError, match="is banned"):
        control.authority.issue("", REVIEWS)
    monkeypatch.setattr("meshd.control.ca.bans.MAX_PEM_SIZE", 10)
    control.authority.reload()
    assert "more than proxies can receive" in control.authority.unsent[1]
    assert not control.authority.lists_changed()


def test_bans_without_a_line_in_the_audit_log(tmp_path: Path) -> None:
    editor = BanEditor(tmp_path, "cluster.local", time.time)
    for ban in (editor.begin("ab12cd34ef"), editor.begin("", "vm7")):
        editor.finish(ban, ())
    assert read_banned(Bans(tmp_path / "bans", time.time).text()).serials == {0xAB12CD34EF}
    assert [editor.resolve(BanRequest(node=f"{each}.a")).node for each in ("vm7", "ab12cd34ef")] == [
        "vm7",
        "ab12cd34ef.a",
    ]


def test_a_repeated_ban_keeps_its_certificates(tmp_path: Path) -> None:
    editor, bans = BanEditor(tmp_path, "cluster.local", time.time), Bans(tmp_path / "bans", time.time)
    bans.add(Ban(NODE, "vm7", 1.0, serials={"ab12": time.time() + 60}))
    ban = editor.begin("", "vm7", "again")
    assert read_banned(bans.text()).serials == {0xAB12}
    editor.finish(ban, ())
    assert read_banned(bans.text()).serials == {0xAB12}


def test_an_unreadable_ban_is_an_error_until_it_is_repaired(tmp_path: Path) -> None:
    bans, ban = Bans(tmp_path / "bans", time.time), Ban(IDENTITY, REVIEWS, 1.0)
    bans.add(ban)
    next((tmp_path / "bans").glob("*.json")).write_text("{")
    assert not bans.all
    assert bans.error is not None
    bans.add(ban)
    assert (bans.all, bans.error) == ((ban,), None)


@pytest.mark.parametrize("target", ["ab12cd34ef", "default/reviews", "vm7"])
def test_a_serial_or_an_account_is_never_taken_for_a_banned_node(tmp_path: Path, target: str) -> None:
    Bans(tmp_path / "bans", time.time).add(Ban(NODE, target, 1.0, serials={"ab": time.time() + 60}))
    editor = BanEditor(tmp_path, "cluster.local", time.time)
    assert editor.resolve(BanRequest(what=target)).node == ("vm7" if target == "vm7" else "")
    assert not editor.begin("", "other").serials


def test_the_ban_of_an_identity_revokes_only_its_certificates(tmp_path: Path) -> None:
    with closing(AuditLog(tmp_path / "audit.log", time.time)) as audit:
        for identity, serial in ((REVIEWS, "ab"), (f"{REVIEWS}2", "cd")):
            audit.write("certificate_issued", identity=identity, serial=serial, node="n", not_after=time.time() + 600)
    editor = BanEditor(tmp_path, "cluster.local", time.time)
    assert [each.serial for each in editor.certificates(editor.begin(REVIEWS))] == ["ab"]


def test_the_names_of_a_node() -> None:
    assert node_names("vm7", "spiffe://cluster.local/ns/ns/sa/web") == ("vm7", "vm7.ns")
    assert node_names("vm7", "spiffe://cluster.local/node/vm7") == ("vm7",)


def test_a_ban_ends_when_its_unreadable_file_is_removed(tmp_path: Path) -> None:
    bans = Bans(tmp_path, time.time)
    bans.add(Ban(IDENTITY, REVIEWS, 1.0))
    assert bans.all
    (path,) = tmp_path.glob("*.json")
    path.unlink()
    path.write_text("{")
    assert bans.all
    path.unlink()
    assert not bans.all


def test_an_unreadable_directory_is_an_error(tmp_path: Path) -> None:
    (tmp_path / "bans").touch()
    bans = Bans(tmp_path / "bans", time.time)
    assert not bans.all
    assert bans.error is not None


def test_an_unwritten_ban_counts_until_it_is_lifted(tmp_path: Path) -> None:
    Bans(tmp_path, time.time).add(ban := Ban(IDENTITY, REVIEWS, 1.0))
    (path,) = tmp_path.glob("*.json")
    bans = Bans(tmp_path / "full", time.time)
    for unwritten in ({path.name: path.read_bytes()}, {path.name: b"{"}, {}):
        bans.unwritten = unwritten.copy
        assert bans.all == (ban,) * len(unwritten)
