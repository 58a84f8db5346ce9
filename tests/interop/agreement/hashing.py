"""Scenarios for consistent hashing, also with failed hosts."""

from __future__ import annotations

from typing import Any

from tests.interop.agreement.scenario import Ask, Host, Scenario, host
from tests.support.fakes.backends import answer

KEYS = (Ask(24, keys="x-user"),)
FIVE = {name: host() for name in "abcde"}
WEIGHED = {name: host(weight=weight) for name, weight in zip("abcde", (1, 3, 2, 7, 1), strict=True)}
ILL = {**FIVE, "b": host(500), "c": host(500)}
GONE = {**FIVE, "b": host(refuses=True), "c": host(refuses=True)}
EJECTING = {
    "outlierDetection": {
        "consecutive5xxErrors": 1,
        "interval": "0.1s",
        "baseEjectionTime": "60s",
        "maxEjectionPercent": 100,
    }
}
MAGLEV = {"maglev": {"tableSize": 101}}
AGAIN = {"retries": {"attempts": 2, "retryOn": "5xx", "backoff": "0.001s"}}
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
    Scenario("a key's host has gone", GONE, KEYS, by()),
    Scenario(
        "keys of ejected hosts",
        ILL,
        (Ask(24, keys="x-user"), Ask(24, keys="x-user")),
        by() | EJECTING,
        {"retries": {"attempts": 0}},
    ),
    Scenario(
        "Maglev: keys of ejected hosts",
        ILL,
        (Ask(24, keys="x-user"), Ask(24, keys="x-user")),
        by(**MAGLEV) | EJECTING,
        {"retries": {"attempts": 0}},
    ),
    Scenario(
        "keys stay near", near(FIVE, a="r/z", b="r/z", c="r/y", d="q/z", e="r/z"), KEYS, by() | EJECTING, here="r/z"
    ),
    Scenario(
        "a key's host comes back",
        {**FIVE, "b": host(500, 200)},
        (Ask(24, keys="x-user"), Ask(12, keys="x-user"), Ask(24, keys="x-user", at=3.0)),
        by() | {"outlierDetection": {**EJECTING["outlierDetection"], "baseEjectionTime": "1.8s"}},
        {"retries": {"attempts": 0}},
    ),
    Scenario("keys by the host that is called", FIVE, (Ask(3),), by(":authority")),
    Scenario(
        "keys in two places",
        near(FIVE, a="r/z", b="r/y", c="r/y", d="r/z", e="r/x"),
        KEYS,
        {
            "loadBalancer": {
                **by()["loadBalancer"],
                "localityLbSetting": {"distribute": [{"from": "r/z/*", "to": {"r/z/*": 70, "r/y/*": 30}}]},
            }
        },
        here="r/z",
    ),
    Scenario(
        "Maglev: keys in two places",
        near(WEIGHED, a="r/z", b="r/y", c="r/y", d="r/z", e="r/x"),
        KEYS,
        {
            "loadBalancer": {
                **by(**MAGLEV)["loadBalancer"],
                "localityLbSetting": {"distribute": [{"from": "r/z/*", "to": {"r/z/*": 70, "r/y/*": 30}}]},
            }
        },
        here="r/z",
    ),
    Scenario("Maglev: a key's host has gone", GONE, KEYS, by(**MAGLEV), ELSEWHERE),
    Scenario(
        "a key's host has no room",
        {"a": host(answer(delay=0.3)), "b": host(answer(delay=0.3))},
        (Ask(4, together=True, headers={"x-user": "1"}),),
        by() | {"connectionPool": {"http": {"http2MaxRequests": 1}}},
    ),
    Scenario("keys by HTTP/2", FIVE, (Ask(24, keys="x-user", protocol="h2"),), by(), protocol="HTTP2"),
    Scenario(
        "keys when few are well",
        {**FIVE, "b": host(500), "c": host(500), "d": host(500)},
        (Ask(40, keys="x-user"), Ask(24, keys="x-user")),
        by() | {"outlierDetection": {**EJECTING["outlierDetection"], "minHealthPercent": 50}},
        {"retries": {"attempts": 0}},
    ),
    Scenario(
        "Maglev: keys when few are well",
        {**FIVE, "b": host(500), "c": host(500), "d": host(500)},
        (Ask(40, keys="x-user"), Ask(24, keys="x-user")),
        by(**MAGLEV) | {"outlierDetection": {**EJECTING["outlierDetection"], "minHealthPercent": 50}},
        {"retries": {"attempts": 0}},
    ),
    Scenario(
        "keys in two places, of which one is half ill",
        near({**WEIGHED, "d": host(500, weight=7)}, a="r/z", b="r/y", c="r/y", d="r/z", e="r/z"),
        (Ask(40, keys="x-user", prelude=True), Ask(40, keys="x-user")),
        {
            "loadBalancer": {
                **by()["loadBalancer"],
                "localityLbSetting": {"distribute": [{"from": "r/z/*", "to": {"r/z/*": 70, "r/y/*": 30}}]},
            }
        }
        | EJECTING,
        {"retries": {"attempts": 0}},
        here="r/z",
    ),
    Scenario(
        "keys when half of the near hosts are ill",
        near({**FIVE, "b": host(500)}, a="r/z", b="r/z", c="r/y", d="r/y", e="q/z"),
        (Ask(40, keys="x-user", prelude=True), Ask(40, keys="x-user")),
        by() | EJECTING,
        {"retries": {"attempts": 0}},
        here="r/z",
    ),
    Scenario(
        "Maglev: keys when half of the near hosts are ill",
        near({**FIVE, "b": host(500)}, a="r/z", b="r/z", c="r/y", d="r/y", e="q/z"),
        (Ask(40, keys="x-user", prelude=True), Ask(40, keys="x-user")),
        by(**MAGLEV) | EJECTING,
        {"retries": {"attempts": 0}},
        here="r/z",
    ),
    Scenario(
        "keys when all of a place are ill",
        near({**WEIGHED, "a": host(500)}, a="r/x", b="r/z", c="r/z", d="r/y", e="r/y"),
        (Ask(40, keys="x-user", prelude=True), Ask(40, keys="x-user")),
        {
            "loadBalancer": {
                **by()["loadBalancer"],
                "localityLbSetting": {"distribute": [{"from": "r/z/*", "to": {"r/x/*": 50, "r/z/*": 30, "r/y/*": 20}}]},
            }
        }
        | EJECTING,
        {"retries": {"attempts": 0}},
        here="r/z",
    ),
    Scenario(
        "keys in places, when few are well",
        near({**WEIGHED, "a": host(500), "b": host(500), "c": host(500)}, a="r/x", b="r/z", c="r/z", d="r/y", e="r/y"),
        (Ask(60, keys="x-user", prelude=True), Ask(40, keys="x-user")),
        {
            "loadBalancer": {
                **by()["loadBalancer"],
                "localityLbSetting": {"distribute": [{"from": "r/z/*", "to": {"r/x/*": 50, "r/z/*": 30, "r/y/*": 20}}]},
            },
            "outlierDetection": {**EJECTING["outlierDetection"], "minHealthPercent": 70},
        },
        {"retries": {"attempts": 0}},
        here="r/z",
    ),
)
