"""The protocol of a port is found with the least that its server must receive."""

from contextlib import closing

import pytest

from meshd.app.proxy.port_protocol import ProtocolProbe
from meshd.net.address import Address
from meshd.net.memory import MemoryNetwork

OK = b"HTTP/1.1 404 Not Found\r\n\r\n"
HELLO = b"\x16\x03"
SERVERS = {
    # What it waits for, and its answer; b"" closes the connection.
    "HTTP": ({b"\r\n\r\n": OK}, "http", [b"OPTIONS /", b"Host:"]),
    "SMTP": ({b"": b"220 ready\r\n"}, "tcp", []),
    "Redis": ({b"\r\n": b"-ERR unknown command\r\n"}, "tcp", [b"OPTIONS /"]),
    "gRPC": ({b"": b"\x00\x00\x06\x04\x00\x00\x00\x00\x00"}, "http2", []),
    "TLS": ({HELLO: HELLO, b"OPTIONS": b""}, "tls", [b"OPTIONS /", HELLO]),
    "Go's TLS": ({HELLO: HELLO, b"OPTIONS": b"HTTP/1.0 400 Bad Request\r\n\r\nHTTPS"}, "tls", [b"OPTIONS /", HELLO]),
    "binary": ({HELLO: b"", b"OPTIONS": b""}, "tcp", [b"OPTIONS /", HELLO]),
    "silent": ({}, "tcp", [b"OPTIONS /", b"Host:"]),
}


def probe_of(network: MemoryNetwork, program: str = "") -> ProtocolProbe:
    async def find_program(_address):
        return program

    return ProtocolProbe(network, lambda _client, _server: False, find_program)


@pytest.mark.parametrize(("answers", "protocol", "expected"), SERVERS.values(), ids=SERVERS)
async def test_a_server(answers, protocol, expected, nursery, autojump_clock):
    network, received = MemoryNetwork(), []
    listener = network.listen(Address("127.0.0.1", 3000))

    async def serve():
        while True:
            with closing(await listener.accept()) as connection:
                data = b""
                while (answer := next((answers[key] for key in answers if key in data), None)) is None:
                    if not (part := bytes(await connection.receive())):
                        break
                    received.append(part)
                    data += part
                if answer:
                    await connection.send(answer)

    nursery.start_soon(serve)
    assert await probe_of(network).find(listener.address) == protocol
    assert all(map(lambda part, start: part.startswith(start), received, expected))
    assert len(received) == len(expected)


@pytest.mark.parametrize(
    ("port", "program", "protocol"), [(5432, "", "tcp"), (1, "postgres", "tcp"), (1, "node", None)]
)
async def test_a_database_gets_no_connection_and_a_closed_port_has_no_protocol(port, program, protocol):
    assert await probe_of(MemoryNetwork(), program).find(Address("127.0.0.1", port)) == protocol
