"""Scenarios for the share of each host: weights, localities and health."""

from __future__ import annotations

from typing import Any

from tests.interop.agreement.scenario import (
    NEVER,
    NOTHING,
    ROUND_ROBIN,
    Ask,
    Host,
    Scenario,
    detection,
    host,
    retry_on,
)
from tests.support.fakes.backends import answer

CALLS = (Ask(400),)
AFTERWARDS = (Ask(40, prelude=True), Ask(400))
"""The first find out who is ill."""
HERE = "r1/z1/s1"


def near(distribute: Any = None, failover: Any = None, **more: Any) -> dict[str, Any]:
    """A policy that heeds localities, and ejects who fails."""
    setting = {key: value for key, value in (("distribute", distribute), ("failover", failover)) if value}
    return {"loadBalancer": {"simple": "ROUND_ROBIN", "localityLbSetting": setting}} | detection(**more)


def at(locality: str, *script: int, weight: int = 0) -> Host:
    """A host there."""
    return host(*script, locality=locality, weight=weight)


def mostly_failing(*counts: int) -> dict[str, Host]:
    """These numbers of hosts here, in the next zone and in another region. Only the first host of each works."""
    return {
        f"{name}{number + 1}": at(locality, 500 if number else 200)
        for name, locality, count in zip("abc", (HERE, "r1/z2/s1", "r2/z1/s1"), counts, strict=False)
        for number in range(count)
    }


BY_DISTANCE = {"a": at(HERE), "b": at("r1/z1/s2"), "c": at("r1/z2/s1"), "d": at("r2/z1/s1")}
TWO_ZONES = {"a": at("r1/z1"), "b": at("r1/z1", 500), "c": at("r1/z2"), "d": at("r1/z2")}
FOUR = {name: at("r1/z1", *([500] if name in "ab" else [])) for name in "abcd"} | {"e": at("r2/z1")}


def simple(name: str) -> dict[str, Any]:
    """A policy with this balancing."""
    return {"loadBalancer": {"simple": name}}


def shares(name: str, hosts: dict[str, Host], policy=NOTHING, *, asks=CALLS, **more: Any) -> Scenario:
    return Scenario(name, hosts, asks, policy, shares=True, **more)


def shares_after_ejections(name: str, hosts: dict[str, Host], policy=near(), **more: Any) -> Scenario:
    return shares(name, hosts, policy, **{"asks": AFTERWARDS, "http": NEVER, "here": "r1/z1"} | more)


MOSTLY_HERE = near([{"from": "r1/z1/*", "to": {"r1/z1/*": 80, "r1/z2/*": 20}}])

LOCALITIES = (
    shares("two alike", {"a": host(), "b": host()}),
    shares("weights by least requests", {"a": host(weight=3), "b": host(weight=1)}),
    shares("weights in turn", {"a": host(weight=3), "b": host(weight=1)}, ROUND_ROBIN),
    shares(
        "weights by chance",
        {"a": host(weight=3), "b": host(weight=1)},
        simple("RANDOM"),
        shares_instead={"a": 300, "b": 100},
        because="WorkloadEntry.weight promises it",
    ),
    shares("a host that is slow gets less", {"a": host(), "b": host()}, simple("LEAST_REQUEST")),
    shares("where hosts are means nothing without detection", BY_DISTANCE, ROUND_ROBIN, here=HERE),
    shares("the nearest", BY_DISTANCE, near(), here=HERE),
    shares_after_ejections("the nearest is ill: the next subzone", {**BY_DISTANCE, "a": at(HERE, 500)}, here=HERE),
    shares_after_ejections(
        "zone and region are ill: another region",
        {**BY_DISTANCE, "a": at(HERE, 500), "b": at("r1/z1/s2", 500), "c": at("r1/z2/s1", 500)},
        here=HERE,
    ),
    shares_after_ejections("half of the near ones are ill", TWO_ZONES),
    shares_after_ejections("a quarter of the near ones is ill", {**FOUR, "a": at("r1/z1")}),
    shares_after_ejections("two of four near ones are ill", FOUR),
    shares_after_ejections("few near ones are well, with a least", FOUR, near(minHealthPercent=70)),
    shares_after_ejections(
        "failover to a region",
        {"a": at("r1/z1", 500), "b": at("r2/z1"), "c": at("r3/z1")},
        near(failover=[{"from": "r1", "to": "r3"}]),
    ),
    shares("80 to 20", {"a": at("r1/z1"), "b": at("r1/z2")}, MOSTLY_HERE, here="r1/z1"),
    shares(
        "80 to 20, of which some are nowhere",
        {"a": at("r1/z1"), "b": at("r1/z2"), "c": at("r1/z3")},
        MOSTLY_HERE,
        here="r1/z1",
    ),
    shares_after_ejections("80 to 20, and the 80 are ill", {"a": at("r1/z1", 500), "b": at("r1/z2")}, MOSTLY_HERE),
    shares_after_ejections("80 to 20, and half of the 80 are ill", TWO_ZONES, MOSTLY_HERE),
    Scenario(
        "tries go to other localities",
        {"a": at("r1/z1", 503), "b": at("r2/z1")},
        (Ask(6),),
        near(consecutive5xxErrors=0),
        retry_on("5xx", 3, retryRemoteLocalities=True),
        here="r1/z1",
    ),
    shares_after_ejections("three places, each half ill", mostly_failing(2, 2, 2), here=HERE),
    shares_after_ejections(
        "three places, each half ill, and a least", mostly_failing(2, 2, 2), near(minHealthPercent=60), here=HERE
    ),
    shares_after_ejections(
        "two places, a quarter well, and a least",
        mostly_failing(4, 4),
        near(minHealthPercent=50),
        asks=(Ask(60, prelude=True), Ask(400)),
        here=HERE,
    ),
    shares_after_ejections(
        "all places are ill, and there is a least",
        {"a": at(HERE, 500), "b": at("r1/z2/s1", 500)},
        near(minHealthPercent=10),
        here=HERE,
    ),
    shares_after_ejections(
        "failover to a region, where places weigh",
        {"a": at("r1/z1"), "b": at("r1/z1", 500), "c": at("r3/z1", weight=3), "d": at("r3/z2"), "e": at("r2/z2")},
        near(failover=[{"from": "r1", "to": "r3"}]),
    ),
    shares(
        "weights of hosts in places that weigh",
        {
            "a": at("r1/z1", weight=3),
            "b": at("r1/z1", weight=1),
            "c": at("r1/z2", weight=5),
            "d": at("r1/z2", weight=5),
        },
        near([{"from": "r1/z1/*", "to": {"r1/z1/*": 60, "r1/z2/*": 40}}]),
        here="r1/z1",
    ),
    shares(
        "nobody wants to hear of a place",
        {"a": at("r1/z1"), "b": at("r1/z2")},
        near([{"from": "r9/*", "to": {"r1/*": 100}}]),
        here="r1/z1",
    ),
    shares(
        "a whole region, by its hosts",
        {"a": at("r1/z1"), "b": at("r1/z2", weight=3), "c": at("r2/z1")},
        near([{"from": "r1/*", "to": {"r1/*": 50, "r2/*": 50}}]),
        here="r1/z1",
    ),
    Scenario(
        "a busy host gets less",
        {"a": host(answer(delay=0.5)), "b": host()},
        (Ask(60, together=True),),
        simple("LEAST_REQUEST"),
        anonymous=True,
    ),
    shares_after_ejections(
        "weights, and one is ejected", {"a": host(500, weight=5), "b": host(weight=3), "c": host(weight=1)}, here=""
    ),
    Scenario(
        "tries go through three places",
        {"a": at("r1/z1/s1", 503), "b": at("r1/z2/s1", 503), "c": at("r2/z1/s1", 503)},
        (Ask(3),),
        near(consecutive5xxErrors=0),
        retry_on("5xx", 6, retryRemoteLocalities=True),
        here=HERE,
    ),
    Scenario(
        "tries stay in their place",
        {"a": at("r1/z1/s1", 503), "b": at("r1/z2/s1", 503)},
        (Ask(3),),
        near(consecutive5xxErrors=0),
        retry_on("5xx", 3),
        here=HERE,
    ),
    shares_after_ejections(
        "few are well anywhere", mostly_failing(4, 6), asks=(Ask(80, prelude=True), Ask(400)), here=HERE
    ),
)
