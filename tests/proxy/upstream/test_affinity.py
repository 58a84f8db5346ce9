"""What clients repeat to stay with a server, and what they make up."""

from __future__ import annotations

import base64

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.proxy.upstream.affinity import read, write


@pytest.mark.parametrize("address", ["10.0.0.3:9080", "[fd00::1]:80"])
@pytest.mark.parametrize("bare", [False, True])
def test_what_is_written_is_read_until_its_time_is_over(address: str, bare: bool) -> None:
    assert read(write(address, 0, bare=bare), 2e9) == address
    limited = write(address, 1_800_000_060, bare=bare)
    assert [read(limited, now) for now in (1_800_000_059, 1_800_000_060)] == [address, ""]


def test_envoys_own_are_understood() -> None:
    # Its message of an address, as protobuf writes it; and the bare address of its header.
    assert read(base64.b64encode(b"\n\x0d10.0.0.3:9080"), 0) == "10.0.0.3:9080"
    assert write("10.0.0.3:9080", 0, bare=False) == base64.b64encode(b"\n\x0d10.0.0.3:9080")
    assert write("10.0.0.3:9080", 0, bare=True) == base64.b64encode(b"10.0.0.3:9080")


@given(st.binary(max_size=40) | st.binary(max_size=30).map(lambda data: base64.b64encode(b"\n" + data)))
def test_whatever_strangers_say_is_some_text(token: bytes) -> None:
    assert isinstance(read(token, 0), str)
