"""``meshd eval``: its flags."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.system.commands import invoke


@pytest.mark.fast_sample(3)
@pytest.mark.parametrize(
    ("arguments", "printed"),
    [
        ([], '"anna"\n'),
        (["-o", "yaml"], "anna\n"),
        (["-o", "table"], "anna\n"),
    ],
)
@pytest.mark.parametrize("flag", ["-f", "--file"])
def test_eval_has_the_flags_of_all_commands(flag: str, arguments: list[str], printed: str, tmp_path: Path) -> None:
    (tmp_path / "request.yaml").write_text("request.headers: {user: anna}\n")
    expression = 'request.headers["user"] | "nobody"'
    result = invoke("eval", expression, flag, tmp_path / "request.yaml", *arguments)
    assert result.output == printed
