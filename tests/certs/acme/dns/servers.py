"""DNS servers in place of dnspython's sockets. ``test_rfc2136.py`` has the tests with a real server."""

from __future__ import annotations

import dns.asyncquery
import dns.flags
import dns.message
import dns.rcode
import dns.rrset
import pytest
import trio

from meshd.certs.acme.dns import lookup, rfc2136

BLOCKED = "192.0.2.66"


def name_server(records=(), *, rcode="NOERROR", flags=dns.flags.AA):
    """A server. ``records`` has the values for each ``NAME TYPE``, or None for a failure."""

    def respond(query):
        response, (question,) = dns.message.make_response(query), query.question
        key = f"{question.name.to_text(omit_final_dot=True).lower()} {question.rdtype.name}"
        values = dict(records).get(key, "")
        response.flags |= flags
        response.set_rcode(dns.rcode.from_text("SERVFAIL" if values is None else rcode))
        if values:
            rrset = response.find_rrset(response.answer, question.name, question.rdclass, question.rdtype, create=True)
            rrset.update(dns.rrset.from_text(question.name, 60, "IN", question.rdtype, *values.split(",")))
        return response

    return respond


@pytest.fixture
def servers(monkeypatch):
    """The server for each address and port. All others refuse."""
    servers = {}

    async def exchange(query, where, _timeout=None, port=53, *_args, **_options):
        await trio.lowlevel.checkpoint()
        assert where != BLOCKED
        if (where, port) not in servers:
            raise ConnectionRefusedError
        return servers[where, port](query)

    for transport in ("udp", "tcp"):
        monkeypatch.setattr(dns.asyncquery, transport, exchange)
    for module in (lookup, rfc2136):
        monkeypatch.setattr(module, "blocked_address_reason", lambda address: "blocked" * (address == BLOCKED))
    return servers
