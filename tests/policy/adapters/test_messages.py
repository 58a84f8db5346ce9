"""The messages between a proxy and the process of an adapter."""

import pytest

from meshd.errors import ConfigError, ConnectionLost
from meshd.policy.adapters import messages


def test_messages_can_arrive_byte_by_byte():
    sent = [(1, "\udc80", [b"a"]), (2, None)]
    buffer, received = bytearray(), []
    for byte in b"".join(map(messages.encode, sent)):
        buffer.append(byte)
        received += messages.take_messages(buffer)
    assert (received, buffer) == (sent, b"")


def test_the_size_is_limited():
    with pytest.raises(ValueError, match="256 MiB"):
        list(messages.take_messages(bytearray(b"text")))


@pytest.mark.parametrize("error", [ConfigError("a", origin="b"), ConnectionLost("a"), ValueError("a"), OSError("a")])
def test_an_error_keeps_its_class_and_text(error):
    copy = messages.unpack_error(*messages.pack_error(error))
    assert (type(copy), str(copy)) == (type(error), str(error))
