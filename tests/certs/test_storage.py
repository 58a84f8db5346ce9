"""The last good state on disk."""

from __future__ import annotations

import hashlib
import json
import logging
import os
import stat
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from meshd.certs.spiffe.svid import SecretMaterial
from meshd.certs.storage import Keystore, SavedOrigin, saved_identity
from meshd.disk import files
from meshd.errors import ConfigError
from meshd.net.handover import TransferableResources
from tests.support.builders.pki import REVIEWS, make_ca
from tests.support.fakes.disk import disk_full

IDENTITY = make_ca().issue(REVIEWS)


@pytest.fixture
def store(tmp_path: Path) -> Keystore:
    return Keystore.open(tmp_path / "state")


def name(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def test_identity_comes_back(store: Keystore) -> None:
    assert store.load_identity() is None
    store.save_identity(IDENTITY)
    assert store.load_identity() == IDENTITY


def test_everything_is_private(store: Keystore, tmp_path: Path) -> None:
    store.save_identity(IDENTITY)
    store.save_part(name(b"x"), b"x")
    store.save_manifest(b"{}")
    store.save_secrets({"a": SecretMaterial("a", "1", "c", "k")})
    for path in [tmp_path / "state", *(tmp_path / "state").rglob("*")]:
        wanted = 0o700 if path.is_dir() else 0o600
        assert stat.S_IMODE(path.stat().st_mode) == wanted, path


@pytest.mark.parametrize(
    "garbage",
    [
        b"",
        b"{",
        b"[]",
        b"null",
        b"{}",
        b"[" * 100_000,
        b"\xff\xfe",
        json.dumps({"spiffe_id": 1}).encode(),
        b'{"not_before": NaN}',
        b"x" * 2_000_000,
    ],
)
def test_garbage_is_left_aside_with_one_line(
    store: Keystore, tmp_path: Path, garbage: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    for file in ("identity.json", "secrets.json"):
        (tmp_path / "state" / file).write_bytes(garbage)
    assert store.load_identity() is None
    assert len(caplog.records) == 1
    if garbage != b"[]":
        assert store.load_secrets() == {}


@pytest.mark.parametrize("cut", range(0, 100, 7))
def test_a_torn_identity_is_none(store: Keystore, tmp_path: Path, cut: int) -> None:
    store.save_identity(IDENTITY)
    path = tmp_path / "state" / "identity.json"
    data = path.read_bytes()
    path.write_bytes(data[: len(data) * cut // 100])
    assert store.load_identity() is None


@pytest.mark.parametrize("field", ["chain_pem", "bundle_pem", "not_after", "serial"])
def test_a_field_of_another_kind(store: Keystore, tmp_path: Path, field: str) -> None:
    store.save_identity(IDENTITY)
    path = tmp_path / "state" / "identity.json"
    plain = json.loads(path.read_bytes())
    for wrong in (None, 7, "no PEM" if field != "serial" else [], True):
        path.write_text(json.dumps({**plain, field: wrong}))
        assert store.load_identity() is None


def test_the_first_release_can_read_an_identity(store: Keystore, tmp_path: Path) -> None:
    store.save_identity(IDENTITY)
    fields = json.loads((tmp_path / "state" / "identity.json").read_bytes())
    assert [*fields] == ["spiffe_id", "chain_pem", "key_pem", "bundle_pem", "not_before", "not_after", "serial"]


def test_parts_are_what_their_names_say(store: Keystore, tmp_path: Path) -> None:
    store.save_part(name(b"one"), b"one")
    assert store.load_part(name(b"one")) == b"one"
    assert store.load_part(name(b"two")) is None
    assert store.load_unchecked(f"../parts/{name(b'one')}") is None
    (tmp_path / "state" / "parts" / name(b"one")).write_bytes(b"on")
    assert store.load_part(name(b"one")) is None


def test_a_name_that_is_no_digest_is_not_written(store: Keystore, tmp_path: Path) -> None:
    store.save_part(name(b"one"), b"one")
    store.save_part("../evil", b"x")
    assert not (tmp_path / "state" / "evil").exists()


def test_prune_keeps_what_is_used(store: Keystore) -> None:
    for data in (b"a", b"b", b"c"):
        store.save_part(name(data), data)
    store.prune_parts([name(b"b")])
    assert [store.load_part(name(data)) for data in (b"a", b"b", b"c")] == [None, b"b", None]


def test_a_full_disk_is_a_line_in_the_log(
    store: Keystore, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    store.save_identity(IDENTITY)

    monkeypatch.setattr(files, "write", disk_full)
    with caplog.at_level(logging.WARNING):
        store.save_identity(make_ca().issue(REVIEWS))
        store.save_manifest(b"{}")
    assert store.failures == 2
    assert store.load_identity() == IDENTITY


@pytest.mark.skipif(os.geteuid() == 0, reason="root may read everything")
def test_an_unreadable_file_is_left_aside(store: Keystore, tmp_path: Path) -> None:
    store.save_identity(IDENTITY)
    (tmp_path / "state" / "identity.json").chmod(0)
    assert store.load_identity() is None


def test_one_process_at_a_time(store: Keystore, tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="another process uses this state directory"):
        Keystore.open(tmp_path / "state")
    store.close()
    store.close()
    Keystore.open(tmp_path / "state").close()


def test_a_successor_shares_the_lock(tmp_path: Path) -> None:
    mine, next_one = TransferableResources(), TransferableResources()
    before = Keystore.open(tmp_path / "state", mine)
    next_one.receive([], {path: os.dup(lock) for path, lock in mine.locks.items()})
    after = Keystore.open(tmp_path / "state", next_one)
    before.close()
    assert mine.locks == {}
    with pytest.raises(ConfigError, match="another process uses this state directory"):
        Keystore.open(tmp_path / "state")
    after.close()
    Keystore.open(tmp_path / "state").close()


def test_secrets_come_back_and_are_not_shown(store: Keystore) -> None:
    secrets = {"web": SecretMaterial("web", "1", "CERT", "KEY", "CA")}
    store.save_secrets(secrets)
    assert store.load_secrets() == secrets
    assert "KEY" not in repr(store.load_secrets())


def test_the_other_files_come_back(store: Keystore) -> None:
    assert (saved_identity(store.directory), store.load_compared_names()) == (None, b"")
    store.save_identity(IDENTITY)
    store.save_compared_names(b"names")
    store.save_joined_with("roots")
    store.save_secrets(secrets := {"a": SecretMaterial("a", "", "", "")})
    store.save_part(name(b"x"), b"x")
    store.remove_parts([name(b"x")])
    assert (saved_identity(store.directory), store.load_compared_names(), store.load_secrets()) == (
        IDENTITY,
        b"names",
        secrets,
    )
    assert (store.joined_with("roots"), store.joined_with("other")) == (True, False)
    assert store.load_unchecked("../identity.json") is store.load_part(name(b"x")) is None
    path = store.directory / "secrets.json"
    path.write_text(path.read_text().replace("{", '{"unknown": "may withdraw trust", '))
    assert not store.load_secrets()
    store.directory.chmod(0o755)
    with pytest.raises(ConfigError, match="other users"):
        Keystore.open(store.directory)


def test_a_renewal_writes_a_part_of_many_secrets(store: Keystore) -> None:
    def stamps() -> set[tuple[int, ...]]:
        return {files.stamp(each) for each in store.directory.glob("secrets*")}

    few = {"web": SecretMaterial("web", "1", "CERT", "KEY")}
    many = {str(number): SecretMaterial(str(number), "1", "CERT", "KEY") for number in range(200)}
    store.save_secrets(few)
    store.save_secrets(many)
    assert store.load_secrets() == many
    assert not (store.directory / "secrets.json").exists(), "an older release would serve old certificates"
    before, many["7"] = stamps(), SecretMaterial("7", "2", "NEW", "KEY")
    store.save_secrets(many)
    assert (len(stamps() - before), store.load_secrets()) == (1, many)
    store.save_secrets(few)
    assert (len(stamps()), store.load_secrets()) == (1, few)


def test_a_stamp_that_cannot_be_replaced_is_removed(store: Keystore, monkeypatch) -> None:
    store.save_origin(SavedOrigin(stamp="old"))
    monkeypatch.setattr("meshd.disk.files.write", Mock(side_effect=OSError("full")))
    store.save_origin(SavedOrigin(stamp="new"))
    assert store.load_origin() == SavedOrigin()


@pytest.mark.parametrize(("is_idle", "runs"), [((False, True), True), ((True, False), True), ((True, True), False)])
async def test_a_write_that_may_be_incomplete_has_failed(store: Keystore, monkeypatch, is_idle, runs) -> None:
    writes = Mock(wait_idle=AsyncMock(side_effect=is_idle), submit=lambda _, run: runs and run())
    monkeypatch.setattr("meshd.certs.storage.STATE_WRITES", writes)
    assert not await store.write(list)
    assert bool(store.problem) == runs


async def test_a_cancellation_and_a_close_wait_for_the_write(store: Keystore, monkeypatch) -> None:
    async def wait_idle(_seconds):
        await trio.lowlevel.checkpoint()
        return True

    monkeypatch.setattr("meshd.certs.storage.STATE_WRITES", writes := Mock(wait_idle=wait_idle))
    with trio.CancelScope() as scope:
        scope.cancel()
        await store.write(list)
    store.close()
    assert [name for name, *_ in writes.method_calls] == ["submit", "join"]


def test_a_manifest_is_saved_only_after_its_parts_and_secrets(store: Keystore, monkeypatch) -> None:
    digest, secrets = hashlib.sha256(b"part").hexdigest(), {"a": SecretMaterial("a", "1")}
    with monkeypatch.context() as patch:
        patch.setattr("meshd.disk.files.write", write := Mock(side_effect=OSError("full")))
        store.save_configuration({}, secrets, b"manifest")
        write.assert_called_once()
    store.save_configuration({digest: b"part"}, secrets, b"manifest")
    assert (store.load_part(digest), store.load_secrets(), store.load_manifest()) == (b"part", secrets, b"manifest")


def test_secrets_stay_if_their_new_files_cannot_be_written(store: Keystore, monkeypatch) -> None:
    secrets = {"a": SecretMaterial("a", "1", "c", "k")}
    store.save_secrets(secrets)
    monkeypatch.setattr("meshd.certs.storage.MAX_SECRETS_IN_ONE_FILE", 0)
    monkeypatch.setattr(files, "write", disk_full)
    store.save_secrets(secrets)
    assert store.load_secrets() == secrets
