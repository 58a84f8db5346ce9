"""What a control plane is given to share its state by an etcd."""

from __future__ import annotations

from pathlib import Path

import pytest

from meshd.app.control.replication import read_key
from meshd.errors import ConfigError

KEY = "PlkjQ1tXoB6uXgKF8mXn0m2hQ8b3n3Y8o8e0uJ1m3bE="


@pytest.mark.parametrize("saved", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_key_however_it_was_saved(tmp_path: Path, saved: str) -> None:
    file = tmp_path / "state.key"
    file.write_bytes(f"{KEY}\r\n".encode(saved))
    assert len(read_key(file).keys) == 1


@pytest.mark.parametrize("content", [b"", b"secret\n", b"\xff" * 32])
def test_what_is_no_key(tmp_path: Path, content: bytes) -> None:
    file = tmp_path / "state.key"
    file.write_bytes(content)
    with pytest.raises(ConfigError, match=r"--state-key .*state\.key: .*create a key with: head -c 32"):
        read_key(file)
