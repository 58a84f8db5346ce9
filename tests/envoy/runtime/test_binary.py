"""``--envoy PROGRAM``: what is said of one that will not do."""

from __future__ import annotations

from pathlib import Path

import pytest

from meshd.envoy.runtime.binary import EnvoyProgram, find
from meshd.errors import StartError


def script(folder: Path, text: str) -> str:
    file = folder / "envoy"
    file.write_text(f"#!/bin/sh\necho '{text}'\n")
    file.chmod(0o755)
    return str(file)


def test_one_that_will_do(tmp_path: Path) -> None:
    path = script(tmp_path, f"{tmp_path}/envoy  version: 9e55809/1.41.2/Clean/RELEASE/BoringSSL")
    assert find(path) == EnvoyProgram(path, "1.41.2")


@pytest.mark.parametrize(
    ("message", "why"),
    [
        ("envoy  version: 9e55809/1.22.0/Clean/RELEASE/BoringSSL", r"this is Envoy 1\.22\.0, and meshd needs 1\.40"),
        ("nginx version: nginx/1.22.1", "this is not Envoy"),
    ],
)
def test_others(tmp_path: Path, message: str, why: str) -> None:
    with pytest.raises(StartError, match=why):
        find(script(tmp_path, message))


@pytest.mark.parametrize(
    ("named", "why"), [("envoy-of-nobody", "is not on PATH"), ("./nope", "not an executable file")]
)
def test_nobody(named: str, why: str) -> None:
    with pytest.raises(StartError, match=why):
        find(named)
