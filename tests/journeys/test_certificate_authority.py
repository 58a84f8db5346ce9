"""Run every step of docs/security/certificate-authority.md and docs/security/revoke-and-recover.md."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.support.system.pages import after_playground, play, read_strictly, steps

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not all(map(shutil.which, ("curl", "openssl"))), reason="needs curl and openssl"),
]


@pytest.mark.timeout(300)
def test_the_page_works(place: dict[str, str], tmp_path: Path) -> None:
    text = read_strictly("security/certificate-authority.md") + read_strictly("security/revoke-and-recover.md")
    played = steps(after_playground(text), ("8081", "15006", "15101"))
    commands = "".join(step["text"] for step in played if step["kind"] == "sh")
    assert "meshd ca rotate activate\n" in commands
    assert "meshd cert ban " in commands
    play(played, place, tmp_path)
