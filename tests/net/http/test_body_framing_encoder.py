"""What goes out is as long as was said."""

from __future__ import annotations

import pytest

from meshd.net.http.body import LengthEncoder, NoBodyEncoder, PlainEncoder
from meshd.net.http.headers import Headers


def test_a_body_of_another_length_than_declared_is_a_bug() -> None:
    with pytest.raises(ValueError, match="length"):
        LengthEncoder(3).encode(b"1234", end=False)
    with pytest.raises(ValueError, match="length"):
        LengthEncoder(3).encode(b"12", end=True)
    with pytest.raises(ValueError, match="length"):
        LengthEncoder(3).encode_trailers(Headers())
    encoder = LengthEncoder(3)
    assert encoder.encode(b"12", end=False) + encoder.encode(b"3", end=True) == b"123"


def test_bodies_without_framing_and_none() -> None:
    assert NoBodyEncoder().encode(b"abc", end=True) == b""
    assert PlainEncoder().encode(b"abc", end=True) == b"abc"
    for encoder in (NoBodyEncoder(), PlainEncoder()):
        assert encoder.encode_trailers(Headers()) == b""
