"""A manifest with what is new. What that is: ``tests/protocol/snapshot/test_encoder.py``."""

from __future__ import annotations

import pytest

from meshd.errors import ConfigError
from meshd.protocol.snapshot.decoder import apart


def test_without_the_header_the_body_is_the_manifest() -> None:
    assert apart(b"{}", None) == (b"{}", {})


@pytest.mark.parametrize("count", [b"2", b"-1", b"x", b"01"])
def test_parts_that_are_not_as_many_as_is_said(count: bytes) -> None:
    with pytest.raises(ConfigError, match="has 1 parts"):
        apart(b"{}\n{}", count)
