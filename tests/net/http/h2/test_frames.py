"""How frames are written, and padding taken off."""

from __future__ import annotations

import pytest

from meshd.net.http.h2.frames import H2Error, frame, goaway_frame, head_frames, unpad


def test_frames() -> None:
    assert frame(0, 1, 5, b"abc") == b"\0\0\3\0\1\0\0\0\5abc"
    assert len(frame(0, 0, 1, bytes(70_000))) == 70_009
    assert frame(0, 0, 1, bytes(70_000))[:3] == (70_000).to_bytes(3, "big")
    assert goaway_frame(5, 2) == b"\0\0\x08\x07\0\0\0\0\0\0\0\0\5\0\0\0\2"


@pytest.mark.parametrize(("size", "frames"), [(0, 1), (16384, 1), (16385, 2), (32768, 2), (40000, 3)])
def test_a_header_block_takes_as_many_frames_as_it_must(size: int, frames: int) -> None:
    wire = head_frames(3, b"x" * size, end=True)
    kinds, flags, text = [], [], b""
    while wire:
        length = int.from_bytes(wire[:3], "big")
        assert length <= 16384
        kinds.append(wire[3])
        flags.append(wire[4])
        assert wire[5:9] == b"\0\0\0\3"
        text += wire[9 : 9 + length]
        wire = wire[9 + length :]
    assert text == b"x" * size
    assert kinds == [1] + [9] * (frames - 1)
    assert flags == ([5] if frames == 1 else [1] + [0] * (frames - 2) + [4])


def test_padding() -> None:
    assert unpad(b"\2abc", 0) == b"\2abc"
    assert unpad(b"\2abc\0\0", 8) == b"abc"
    assert unpad(b"\0", 8) == b""
    for payload in (b"", b"\1", b"\4abc"):
        with pytest.raises(H2Error):
            unpad(payload, 8)
