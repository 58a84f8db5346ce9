"""What control planes keep in an etcd can be read by them alone."""

from __future__ import annotations

from base64 import b64encode
from unittest.mock import Mock

import pytest

from meshd.control.replicas.state import Encryption, StateFiles, is_shared_name
from meshd.errors import ConfigError

FIRST, SECOND = (b64encode(bytes([number]) * 32).decode() for number in (1, 2))


def test_what_is_sealed_is_read_by_who_has_the_key() -> None:
    seal = Encryption.of(f"{FIRST}\n")
    sealed = seal.encrypt("ca/key.pem", b"secret")
    assert b"secret" not in sealed
    assert sealed != seal.encrypt("ca/key.pem", b"secret")
    assert seal.decrypt("ca/key.pem", sealed) == b"secret"
    assert repr(seal).count("x01") == 0, "keys are shown nowhere"


def test_a_key_follows_another() -> None:
    old, new = Encryption.of(FIRST), Encryption.of(f"{SECOND}\n{FIRST}\n")
    assert new.decrypt("x", old.encrypt("x", b"text")) == b"text"
    with pytest.raises(
        ConfigError, match="encrypted with an unknown key: give every control plane the same --state-key"
    ):
        old.decrypt("x", new.encrypt("x", b"text"))


@pytest.mark.parametrize("change", [lambda name, text: ("y", text), lambda name, text: (name, text[:-1] + b"\0")])
def test_what_somebody_else_has_put_there_is_refused(change: object) -> None:
    seal = Encryption.of(FIRST)
    name, text = change("x", seal.encrypt("x", b"text"))  # type: ignore[operator]
    with pytest.raises(ConfigError, match="was not written by a control plane, or was changed"):
        seal.decrypt(name, text)


@pytest.mark.parametrize(
    ("text", "why"),
    [("", "contains no key"), ("secret", "line 1 is not a key"), (f"{FIRST}\nAAAA", "line 2 is not a key")],
)
def test_what_is_no_key_is_told(text: str, why: str) -> None:
    with pytest.raises(ConfigError, match=f"{why}.*/dev/urandom"):
        Encryption.of(text)


def test_a_file_that_the_disk_has_rejected_is_no_local_removal(tmp_path, monkeypatch):
    folder = StateFiles(tmp_path)
    with monkeypatch.context() as patch:
        patch.setattr("meshd.disk.files.write_temporary", Mock(side_effect=OSError("full")))
        for step in (lambda: folder.take({"tokens/a.used": b"{}"}), folder.differences):
            with pytest.raises(OSError, match="full"):
                step()
    assert (folder.differences(), (tmp_path / "tokens/a.used").exists()) == ({}, True)


def test_a_hidden_file_is_never_shared():
    assert [is_shared_name(f"bans/{each}") for each in ("a.json", ".a.json")] == [True, False]
