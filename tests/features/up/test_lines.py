"""The output of a process cannot disturb that of the others."""

import pytest

from meshd.app.proxy.auto_upstream import NO_PORT
from meshd.app.proxy.port_choice import PortProtocol
from meshd.features.up.lines import OwnAddress, address_line, clean_line, format_record, is_notable, variable_notes
from meshd.net.address import Address


@pytest.mark.parametrize(
    ("line", "plain", "coloured"),
    [
        ("  text\r", "  text", "  text"),
        ("\x1b[32mgreen", "green", "\x1b[32mgreen\x1b[0m"),
        ("\x1bc\x1b[2J\x1b[1;1H\x1b]0;title\x07ready", "ready", "ready"),
        ("10 %\r100 %\r", "100 %", "100 %"),
        ("\x1b[1G\x1b[0K⠙\x1b[1G\x1b[0K\r", "", ""),
        ("\x1b[0m", "", ""),
    ],
)
def test_only_text_and_colours_remain(line, plain, coloured):
    assert (clean_line(line, colour=False), clean_line(line, colour=True)) == (plain, coloured)


def test_only_problems_and_changes_of_the_configuration_are_shown():
    record = {"time": "", "level": "info", "logger": "meshd.app.proxy.program", "message": "ready", "port": 1}
    assert not is_notable(record)
    assert is_notable(record | {"logger": "meshd.app.findings"})
    assert is_notable(record | {"level": "warning"})
    assert format_record(record | {"level": "warning"}) == "warning: ready (port: 1)"


@pytest.mark.parametrize(
    ("protocol", "is_exposed", "text"),
    [
        ("http", False, "db is at http://db.localhost:15080/ (its own address [::1]:8000 bypasses"),
        ("http", True, "(its own port 8000 is open to the network, and bypasses"),
        ("tcp", False, "db listens at [::1]:8000 (plain TCP"),
        ("tls", True, "db listens at port 8000, open to the network (TLS"),
        ("http2", False, "gRPC"),
        ("unknown", False, "no answer"),
    ],
)
def test_the_address_of_a_process(protocol, is_exposed, text):
    line = address_line("db", OwnAddress(Address("::1", 8000), is_exposed, PortProtocol(protocol)), 15080)
    assert text in line
    assert ("http://" in line) == (protocol == "http")


def test_a_worker_without_a_port_is_mentioned_but_no_warning():
    record = {"level": "warning", "message": NO_PORT}
    assert (is_notable(record), format_record(record)) == (True, "it listens at no port for requests")


def test_only_the_users_own_port_gets_a_note():
    wanted, ports = {"web": 3000, "api": 3100}, {"web": 3001, "api": 3100}
    assert list(variable_notes({"PORT": "3000"}, wanted, ports)) == ["port 3000 is in use, so web gets PORT=3001"]
    assert list(variable_notes({}, wanted, ports)) == []


def test_a_connection_that_a_policy_refuses_is_shown():
    record = {"level": "info", "message": "connection refused", "reason": "denied"}
    assert is_notable(record)
    assert not is_notable(record | {"reason": "tls_handshake"})
