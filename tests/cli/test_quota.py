"""``meshd quota``: its arguments and messages. ``tests/app/workers/test_workers_quotas.py`` tests its figures."""

from __future__ import annotations

import json

import pytest

from meshd.errors import ConfigError, StartError
from meshd.protocol.messages.proxy import read, write
from meshd.protocol.messages.quota import Consumption, QuotaRequest, QuotaRow, QuotasResponse
from tests.support.fakes.console import Console
from tests.support.system.commands import invoke


def quota(console: Console, *arguments: str):
    return invoke("quota", "default/plans", "--control", console.url, *arguments)


@pytest.mark.parametrize(("consumers", "hint"), [(1, False), (250, True)])
def test_omitted_consumers_are_reported(console: Console, consumers: int, hint: bool) -> None:
    row = QuotaRow("default/plans", 10, "day", 0, 86400, consumers, (Consumption("a", 3),))
    console.answers["/debug/quotas"] = (200, write(QuotasResponse((row,))))
    result = quota(console)
    assert result.exit_code == 0
    assert (f"showing 1 of {consumers} consumers; --all shows all" in result.stderr) is hint


def test_an_unknown_field_of_the_request_means_an_older_control_plane(console: Console) -> None:
    with pytest.raises(ConfigError) as rejected:
        read(QuotaRequest, b'{"later": true}')
    console.answers["/debug/quotas"] = (400, json.dumps({"code": "bad", "message": str(rejected.value)}).encode())
    error = quota(console, "--all").exception
    assert isinstance(error, StartError)
    assert error.exit_code == 69
    assert "is older than this command and does not support the option 'later': update it" in str(error)


def test_other_rejections_keep_their_message(console: Console) -> None:
    message = "spec.amont: unknown field, did you mean amount?"
    console.answers["/debug/quotas"] = (400, json.dumps({"code": "bad", "message": message}).encode())
    assert str(quota(console).exception) == message
