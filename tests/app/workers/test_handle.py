"""What a supervisor sends to a worker after a change."""

from __future__ import annotations

from meshd.app.workers.handle import MAX_BATCH_SIZE, DesiredConfiguration, _changed_credentials, _SentState
from meshd.app.workers.messages import Credentials
from meshd.certs.spiffe.svid import SecretMaterial
from tests.support.builders.tls import issue

SECRETS = {name: SecretMaterial(name, "1", "c" * (MAX_BATCH_SIZE // 3), "k") for name in "abcd"}


def changes(before, after, identity=None):
    return list(
        _changed_credentials(_SentState(secrets=before), DesiredConfiguration(identity=identity, secrets=after))
    )


def test_many_secrets_are_sent_in_several_messages():
    assert [len(each.secrets) for each in changes({}, SECRETS)] == [2, 2]


def test_only_changes_are_sent():
    renewed, identity = SecretMaterial("a", "2", "new", "key"), issue("spiffe://cluster.local/ns/a/sa/b")
    assert changes(SECRETS, SECRETS) == []
    assert changes(SECRETS, SECRETS | {"a": renewed}) == [Credentials(None, (renewed,))]
    assert changes(SECRETS | {"e": renewed}, SECRETS) == [Credentials(None, (), ("e",))]
    assert changes(SECRETS, SECRETS, identity) == [Credentials(identity, ())]
