"""The commands that ``token create`` and ``operator add`` print in a container have the address of its machine."""

from __future__ import annotations

import pytest

from meshd.cli.clients.state import PUBLISHED_ADDRESS, external_url
from meshd.cli.options.state import warn_if_local


@pytest.mark.parametrize(
    ("published", "url", "hint"),
    [
        ("203.0.113.1", "https://203.0.113.1:15012", ""),
        ("127.0.0.1", "https://HOST:15012", "add MESHD_ADDRESS"),
        ("0.0.0.0", "https://HOST:15012", "replace HOST"),
    ],
)
def test_the_url_works_elsewhere_or_says_what_is_missing(tmp_path, monkeypatch, capsys, published, url, hint):
    monkeypatch.setenv(PUBLISHED_ADDRESS, published)
    assert external_url(tmp_path) == url
    warn_if_local(url)
    message = capsys.readouterr().err
    assert hint in message
    assert bool(message) == bool(hint)
