"""Nobody is shown a secret."""

from __future__ import annotations

from meshd.config.documents.text import LAST_APPLIED, is_hidden, without_secrets

SECRET = {
    "kind": "Secret",
    "metadata": {"name": "web", "annotations": {LAST_APPLIED: '{"data": {"tls.key": "c2VjcmV0"}}', "of": "web"}},
    "data": {"tls.key": "c2VjcmV0", "tls.crt": "Y2VydA=="},
    "stringData": {"password": "secret"},
}


def test_values_are_hidden_and_names_are_not() -> None:
    shown = without_secrets(SECRET)
    assert "c2VjcmV0" not in str(shown)
    assert "secret" not in str(shown)
    assert shown["data"] == {"tls.key": "(hidden)", "tls.crt": "(hidden)"}
    assert shown["metadata"]["annotations"] == {"of": "web"}
    assert is_hidden(shown)
    assert not is_hidden(SECRET)


def test_a_change_can_be_seen() -> None:
    after = {**SECRET, "data": {"tls.key": "bmV3", "tls.crt": "Y2VydA=="}}
    assert without_secrets(after, SECRET)["data"] == {"tls.key": "(hidden, changed)", "tls.crt": "(hidden)"}


def test_what_is_no_secret_stays() -> None:
    service = {"kind": "Service", "metadata": {"name": "web"}}
    assert without_secrets(service) is service
    assert not is_hidden(service)
    assert without_secrets({"kind": "Secret", "data": "broken"})["data"] == "(hidden)"
