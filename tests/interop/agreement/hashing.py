"""Scenarios for consistent hashing, also with failed hosts."""

from __future__ import annotations

from functools import partial
from typing import Any

from tests.interop.agreement.scenario import (
    FIVE,
    NEVER,
    Ask,
    Host,
    Json,
    Scenario,
    detection,
    host,
    retry_on,
)
from tests.support.fakes.backends import answer

keys = partial(Ask, keys="x-user")
TWO_ZONES, THREE_ZONES = {"r/z/*": 70, "r/y/*": 30}, {"r/x/*": 50, "r/z/*": 30, "r/y/*": 20}
KEYS = (keys(24),)
WEIGHED = {name: host(weight=weight) for name, weight in zip("abcde", (1, 3, 2, 7, 1), strict=True)}
ILL = {**FIVE, "b": host(500), "c": host(500)}
GONE = {**FIVE, "b": host(refuses=True), "c": host(refuses=True)}
EJECTING = detection()
MAGLEV = {"maglev": {"tableSize": 101}}
AGAIN = retry_on("5xx")
ELSEWHERE = {"retries": AGAIN["retries"] | {"retryIgnorePreviousHosts": True}}


def by(header: str = "x-user", **more: Any) -> dict[str, Any]:
    """A policy that hashes a header."""
    return {"loadBalancer": {"consistentHash": {"httpHeaderName": header, **more}}}


def hashing(**how: Any) -> dict[str, Any]:
    """A policy that hashes something else."""
    return {"loadBalancer": {"consistentHash": how}}


def near(hosts: dict[str, Host], **places: str) -> dict[str, Host]:
    """The hosts in these localities."""
    return {name: Host(each.script, each.weight, places[name]) for name, each in hosts.items()}


def distributed(shares: dict[str, int], **more: Any) -> dict[str, Any]:
    """``by``, with a share for each zone."""
    setting = {"distribute": [{"from": "r/z/*", "to": shares}]}
    return {"loadBalancer": by(**more)["loadBalancer"] | {"localityLbSetting": setting}}


def after_ejections(name: str, hosts: dict[str, Host], policy: Json, asks=KEYS * 2, **more: Any) -> Scenario:
    """The first calls eject the hosts that fail."""
    return Scenario(name, hosts, asks, policy, NEVER, **more)


after_local_ejections = partial(after_ejections, asks=(keys(40, prelude=True), keys(40)), here="r/z")

HASHING = (
    Scenario("a ring", FIVE, KEYS, by()),
    Scenario("a ring with weights", WEIGHED, KEYS, by()),
    Scenario("a ring of at least 20", FIVE, KEYS, by(ringHash={"minimumRingSize": 20})),
    Scenario("a ring by its older name", WEIGHED, KEYS, by(minimumRingSize=64)),
    Scenario("Maglev", FIVE, KEYS, by(**MAGLEV)),
    Scenario("Maglev with weights", WEIGHED, KEYS, by(**MAGLEV)),
    Scenario("Maglev as large as by default", WEIGHED, KEYS, by(maglev={})),
    Scenario(
        "a cookie",
        FIVE,
        tuple(Ask(2, headers={"cookie": f"a=b; user={at}"}) for at in range(8)),
        hashing(httpCookie={"name": "user", "ttl": "0s"}),
    ),
    Scenario("a query parameter", FIVE, (Ask(16, target="/?user={}"),), hashing(httpQueryParameterName="user")),
    Scenario("the caller's address", FIVE, (Ask(6),), hashing(useSourceIp=True)),
    Scenario("a header that is not there", FIVE, (Ask(400),), by(), shares=True),
    Scenario("a key's host fails, and is asked again", ILL, KEYS, by(), AGAIN),
    Scenario("a key's host fails, and another is asked", ILL, KEYS, by(), ELSEWHERE),
    Scenario("Maglev: a key's host fails, and another is asked", ILL, KEYS, by(**MAGLEV), ELSEWHERE),
    after_ejections("keys of ejected hosts", ILL, by() | EJECTING),
    after_ejections("Maglev: keys of ejected hosts", ILL, by(**MAGLEV) | EJECTING),
    Scenario(
        "keys stay near", near(FIVE, a="r/z", b="r/z", c="r/y", d="q/z", e="r/z"), KEYS, by() | EJECTING, here="r/z"
    ),
    after_ejections(
        "a key's host comes back",
        {**FIVE, "b": host(500, 200)},
        by() | detection(baseEjectionTime="1.8s"),
        (keys(24), keys(12), keys(24, at=3.0)),
    ),
    Scenario("keys by the host that is called", FIVE, (Ask(3),), by(":authority")),
    Scenario(
        "keys in two places",
        near(FIVE, a="r/z", b="r/y", c="r/y", d="r/z", e="r/x"),
        KEYS,
        distributed(TWO_ZONES),
        here="r/z",
    ),
    Scenario(
        "Maglev: keys in two places",
        near(WEIGHED, a="r/z", b="r/y", c="r/y", d="r/z", e="r/x"),
        KEYS,
        distributed(TWO_ZONES, **MAGLEV),
        here="r/z",
    ),
    Scenario("Maglev: a key's host has gone", GONE, KEYS, by(**MAGLEV), ELSEWHERE),
    Scenario(
        "a key's host has no room",
        {"a": host(answer(delay=0.3)), "b": host(answer(delay=0.3))},
        (Ask(4, together=True, headers={"x-user": "1"}),),
        by() | {"connectionPool": {"http": {"http2MaxRequests": 1}}},
    ),
    Scenario("keys by HTTP/2", FIVE, (keys(24, protocol="h2"),), by(), protocol="HTTP2"),
    after_ejections(
        "keys when few are well",
        {**FIVE, "b": host(500), "c": host(500), "d": host(500)},
        by() | detection(minHealthPercent=50),
        (keys(40), keys(24)),
    ),
    after_ejections(
        "Maglev: keys when few are well",
        {**FIVE, "b": host(500), "c": host(500), "d": host(500)},
        by(**MAGLEV) | detection(minHealthPercent=50),
        (keys(40), keys(24)),
    ),
    after_local_ejections(
        "keys in two places, of which one is half ill",
        near({**WEIGHED, "d": host(500, weight=7)}, a="r/z", b="r/y", c="r/y", d="r/z", e="r/z"),
        distributed(TWO_ZONES) | EJECTING,
    ),
    after_local_ejections(
        "keys when half of the near hosts are ill",
        near({**FIVE, "b": host(500)}, a="r/z", b="r/z", c="r/y", d="r/y", e="q/z"),
        by() | EJECTING,
    ),
    after_local_ejections(
        "Maglev: keys when half of the near hosts are ill",
        near({**FIVE, "b": host(500)}, a="r/z", b="r/z", c="r/y", d="r/y", e="q/z"),
        by(**MAGLEV) | EJECTING,
    ),
    after_local_ejections(
        "keys when all of a place are ill",
        near({**WEIGHED, "a": host(500)}, a="r/x", b="r/z", c="r/z", d="r/y", e="r/y"),
        distributed(THREE_ZONES) | EJECTING,
    ),
    after_local_ejections(
        "keys in places, when few are well",
        near({**WEIGHED, "a": host(500), "b": host(500), "c": host(500)}, a="r/x", b="r/z", c="r/z", d="r/y", e="r/y"),
        distributed(THREE_ZONES) | detection(minHealthPercent=70),
        asks=(keys(60, prelude=True), keys(40)),
    ),
)
