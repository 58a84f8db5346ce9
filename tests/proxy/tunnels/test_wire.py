"""The messages and tickets of tunnels."""

import pytest

from meshd.errors import ProtocolError
from meshd.net.address import Address
from meshd.net.memory import memory_pair
from meshd.proxy.tunnels.link import receive_message
from meshd.proxy.tunnels.wire import (
    TICKET_WINDOW,
    Hello,
    Purpose,
    TicketCheck,
    decode_caller,
    encode_caller,
    make_ticket,
)

KEY = b"k" * 32


def ticket(number, key=KEY):
    return make_ticket(Purpose.CALL, bytes(8), number, key)


def test_a_ticket_is_valid_once_in_any_order():
    check = TicketCheck(KEY)
    assert [check.accept(ticket(each)) for each in (2, 1, 2, 5, 1, 3, 5)] == [
        True,
        True,
        False,
        True,
        False,
        True,
        False,
    ]
    assert check.accept(ticket(5 + TICKET_WINDOW))
    assert [check.accept(ticket(each)) for each in (4, 5, 6)] == [False, False, True]
    assert check.accept(ticket(2**64 - 1))


def test_a_changed_ticket_is_invalid_and_uses_up_no_number():
    check, valid = TicketCheck(KEY), ticket(1)
    assert not check.accept(ticket(2**40, b"other"))
    for index in range(len(valid)):
        assert not check.accept(valid[:index] + bytes([valid[index] ^ 3]) + valid[index + 1 :])
    assert check.accept(valid)


@pytest.mark.parametrize("host", ["203.0.113.9", "2001:db8::1"])
def test_the_address_of_a_caller(host):
    assert decode_caller(encode_caller(15006, Address(host, 4711))) == (15006, Address(host, 4711))


async def test_a_message_may_have_unknown_members_and_arrive_in_pieces():
    client, server = memory_pair()
    client.wire.chunk = 5
    await client.send(b'{"later": 1, "node": "ab"}\n\x01')
    assert await receive_message(server, Hello) == Hello("ab")
    assert await server.receive() == b"\x01"


@pytest.mark.parametrize(
    "line", [b"\n", b"[]\n", b'{"node": 1}\n', b'{"node": "a\\nb"}\n', b"[" * 2000 + b"\n", b" " * 3000]
)
async def test_refuses_an_invalid_message(line):
    client, server = memory_pair()
    await client.send(line)
    with pytest.raises(ProtocolError):
        await receive_message(server, Hello)
