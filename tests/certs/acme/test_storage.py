"""The account of an ACME authority in the state directory."""

from meshd.certs.acme.jws import AccountKey
from meshd.certs.acme.storage import Account, StateFiles


def test_the_keys_survive_a_restart(tmp_path):
    before, after, key = StateFiles(tmp_path, "a"), StateFiles(tmp_path, "a"), AccountKey.create()
    before.prepare()
    before.write_key(key)
    before.write_account(Account(key, "url", "contact"))
    assert after.read_key().pem == after.read_account().key.pem == key.pem
    assert ".a.test." in after._file_of("a.test"), "earlier releases wrote this name"
    assert len(after._file_of("a" * 253)) < 255
