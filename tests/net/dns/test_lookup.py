"""Names in another network namespace."""

from __future__ import annotations

import socket

import attrs
import pytest
import trio

from meshd.net.dns import lookup
from meshd.net.dns.message import Code, Kind, answer, make_error_response, read_question
from meshd.net.namespace import ProcessNamespace, using_namespace

MANY = tuple(f"10.1.0.{each}" for each in range(1, 60))
RECORDS = {"db.corp.test": ("fd00::1", "10.0.0.1"), "a.example": ("10.0.0.2",), "many.example": MANY}


@attrs.frozen
class Files(ProcessNamespace):
    server: str = "10.0.0.53"

    def read_file(self, path):
        hosts = "10.9.9.9 extra A.example # db\nnonsense db"
        return hosts if path.name == "hosts" else f"nameserver {self.server}\nsearch other.test corp.test"


def respond(query, limit):
    question = read_question(query)
    if question.name.startswith("broken"):
        return make_error_response(query, Code.SERVER_FAILURE)
    if question.name not in RECORDS:
        return make_error_response(query, Code.NAME_ERROR)
    addresses = tuple(each for each in RECORDS[question.name] if (":" in each) == (question.kind == Kind.AAAA))
    return answer(question, addresses, ttl=5, limit=limit)


@pytest.fixture(autouse=True)
def _servers(monkeypatch):
    async def query_udp(server, query):
        if server != Files().server:
            await trio.sleep_forever()
        return respond(query, 512)

    async def query_tcp(_network, _server, query):
        return respond(query, 0)

    monkeypatch.setattr(lookup, "query_udp", query_udp)
    monkeypatch.setattr(lookup, "query_tcp", query_tcp)
    monkeypatch.setattr("meshd.net.dns.resolver.has_route", lambda _: True)


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("extra", ("10.9.9.9",)),
        ("a.example", ("10.9.9.9",)),
        ("db", ("10.0.0.1", "fd00::1")),
        ("many.example", MANY),
        ("missing", ()),
    ],
)
async def test_the_files_of_the_namespace_decide(name, expected):
    with using_namespace(Files()):
        assert await lookup.look_up(None, name) == expected


@pytest.mark.parametrize(("name", "server"), [("broken", Files().server), ("db", "10.0.0.54")])
async def test_a_failure_is_no_missing_name(autojump_clock, name, server):
    with using_namespace(Files(server)), pytest.raises(OSError, match="Temporary") as raised:
        await lookup.look_up(None, name)
    assert (raised.value.errno, trio.current_time() <= 10) == (socket.EAI_AGAIN, True)
