"""Input above its limit is refused, also if it has no end."""

import io

import pytest

from meshd.disk.bounded import TooLarge, read_file, read_setting, read_stream


def test_a_file_may_reach_the_limit(tmp_path):
    file = tmp_path / "a"
    file.write_bytes(b"abc")
    assert read_file(file, 3) == b"abc"
    with pytest.raises(TooLarge, match="larger than the limit of 2 bytes") as raised:
        read_file(file, 2)
    assert raised.value.filename == str(file)


def test_a_stream_is_read_only_one_byte_beyond_the_limit():
    stream = io.BytesIO(bytes(1_000_000))
    with pytest.raises(TooLarge):
        read_stream(stream, 600_000)
    assert stream.tell() == 600_001


def test_a_device_without_an_end():
    with pytest.raises(TooLarge):
        read_setting("/dev/zero")
