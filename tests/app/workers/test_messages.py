"""What supervisor and workers say to each other survives the way."""

from __future__ import annotations

import json

import pytest

from meshd.app.workers import messages
from meshd.app.workers.messages import (
    Order,
    Report,
    encode,
    merge_recordings,
    read_order,
    read_report,
)
from meshd.certs.spiffe.svid import Identity, SecretMaterial
from meshd.errors import ConfigError
from meshd.net.address import Address
from meshd.proxy.addresses import Binding, Bindings
from meshd.proxy.flags import GATEWAY, SIDECAR
from meshd.proxy.upstream.endpoint import ConsecutiveErrors

IDENTITY = Identity("spiffe://a/ns/b/sa/c", "chain\n", "key\n", "bundle\n", 1.5, 2.0, "ff")
BINDINGS = Bindings(
    names=(("virtualInbound", Binding(Address("", 15006))),), ports=((80, Binding(Address("", 8080), movable=True)),)
)


@pytest.mark.parametrize(
    "order",
    [
        messages.Start(1, 2, GATEWAY.http, GATEWAY.proxy, BINDINGS, "json", "debug", access_log=True),
        messages.Start(0, 2, SIDECAR.http, SIDECAR.proxy, Bindings(), "text", "info", access_log=False),
        messages.Sockets((Address("::1", 80), Address("", 81))),
        messages.Credentials(IDENTITY, (SecretMaterial("kubernetes://a", "1", "c", "k", "r"),)),
        messages.Credentials(None, ()),
        messages.Configuration("version"),
        messages.Eject("outbound|80||a", "10.0.0.1:80", ConsecutiveErrors.GATEWAY),
        messages.Ending(),
        messages.CountCalls('{"headers":["x-a"]}'),
    ],
    ids=lambda order: type(order).__name__,
)
def test_orders(order: Order) -> None:
    assert read_order(encode(order, b'{"more":\n1}')) == (order, b'{"more":\n1}')


@pytest.mark.parametrize(
    "report",
    [
        messages.Done(3, "no certificate", "é"),
        messages.Page(1),
        messages.Ejected("a", "10.0.0.1:80", ConsecutiveErrors.SERVER, 5, 30.0),
        messages.EjectionEnded("a", "10.0.0.1:80"),
        messages.Drained(),
    ],
)
def test_words(report: Report) -> None:
    assert read_report(encode(report)) == (report, b"")


@pytest.mark.parametrize(
    "data", [b"", b"[]", b"{}", b"\xff\n", encode(messages.Ending()), b'{"type":"Done","serial":"1"}']
)
def test_a_worker_says_only_what_workers_say(data: bytes) -> None:
    with pytest.raises(ConfigError):
        read_report(data)


def test_keys_are_in_no_representation() -> None:
    assert "key" not in repr(messages.Credentials(IDENTITY, ())).replace("key_pem", "")


def page(recorded: int, **ended: float) -> bytes:
    requests = [{"number": at, "id": name, "ended": when} for at, (name, when) in enumerate(ended.items())]
    return json.dumps({"recorded": recorded, "requests": requests}).encode()


def test_the_newest_of_all_come_first() -> None:
    merged = merge_recordings([page(7, d=4.0, a=1.0), page(0), page(2, c=3.0, b=2.0)], limit=3)
    assert merged["recorded"] == 9
    assert [(each["id"], each["worker"]) for each in merged["requests"]] == [("d", 1), ("c", 3), ("b", 3)]


def test_a_period_is_incomplete_if_one_worker_has_dropped_records() -> None:
    gaps = [None, {"until": 9.0, "has_dropped": False}, {"until": 5.0, "has_dropped": True}]
    pages = [json.dumps({"recorded": 0, "gap": gap, "requests": []}).encode() for gap in gaps]
    assert merge_recordings(pages, limit=1)["gap"] == gaps[2]
