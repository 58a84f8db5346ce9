"""The account of an ACME authority in the state directory."""

import pytest

from meshd.certs.acme.jws import AccountKey
from meshd.certs.acme.problems import AcmeError
from meshd.certs.acme.storage import ACME, Account, StateFiles
from meshd.disk import files
from tests.support.fakes.disk import disk_full


def test_the_keys_survive_a_restart(tmp_path):
    before, after, key = StateFiles(tmp_path, "a"), StateFiles(tmp_path, "a"), AccountKey.create()
    before.prepare()
    before.write_key(key)
    before.write_account(Account(key, "url", "contact"))
    assert after.read_key().pem == after.read_account().key.pem == key.pem
    assert ".a.test." in after._file_of("a.test"), "earlier releases wrote this name"
    assert len(after._file_of("a" * 253)) < 255


@pytest.mark.parametrize("repair", ["by hand", "by a write"])
def test_a_valid_key_survives_a_failed_write_although_its_file_was_once_unreadable(tmp_path, monkeypatch, repair):
    state, key = StateFiles(tmp_path, "a"), AccountKey.create()
    state.prepare()
    state.write_key(key)
    (file,) = (tmp_path / ACME).iterdir()
    valid_text = file.read_text()
    file.write_text("{")
    assert state.read_key() is None
    if repair == "by hand":
        file.write_text(valid_text)
        state.read_key()
    else:
        state.write_key(key)

    monkeypatch.setattr(files, "write", disk_full)
    with pytest.raises(AcmeError):
        state.write_key(AccountKey.create())
    assert file.read_text() == valid_text
