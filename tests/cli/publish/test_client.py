"""The requests of ``meshd publish`` to the control plane."""

from __future__ import annotations

import json

import pytest

from meshd.cli.publish.client import Change
from meshd.errors import StartError
from tests.support.fakes.console import Console


@pytest.mark.parametrize(
    ("message", "shown", "code"),
    [("there is no kind 'Password'", "older than this command", 69), ("another problem", "another problem", 1)],
)
def test_an_unknown_kind_means_an_older_control_plane(console: Console, message: str, shown: str, code: int) -> None:
    console.answers["/debug/objects"] = (400, json.dumps({"code": "bad_request", "message": message}).encode())
    with pytest.raises(StartError, match=shown) as raised:
        Change.read(console.url, dry_run=False, force=False)
    assert raised.value.exit_code == code
