"""``meshd forget`` with several names."""

from __future__ import annotations

import pytest

from meshd.errors import MeshdError
from meshd.protocol.messages.proxy import ForgetResponse
from tests.support.system.commands import invoke


def test_forget_removes_the_others_if_one_name_is_unknown(monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[str] = []

    def forget(name: str, namespace: str, control: str) -> ForgetResponse:
        asked.append(f"{namespace}/{name}")
        if name == "nobody":
            raise MeshdError("nobody is not a stopped service or proxy")
        return ForgetResponse(f"{name}.default.svc.cluster.local", (f"{name}.vm.80.default",))

    monkeypatch.setattr("meshd.cli.forget.forget_name", forget)
    result = invoke("forget", "one", "nobody", "two", "one")
    assert asked == ["default/one", "default/nobody", "default/two"]
    assert str(result.exception) == "nobody is not a stopped service or proxy"
    assert result.stderr.count("is removed") == 4
