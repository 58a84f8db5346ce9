"""Scenarios for the share of each host: weights, localities and health."""

from __future__ import annotations

from typing import Any

from tests.interop.agreement.scenario import NEVER, Ask, Host, Scenario, host
from tests.support.fakes.backends import answer

CALLS = (Ask(400),)
AFTERWARDS = (Ask(40, prelude=True), Ask(400))
"""The first find out who is ill."""
HERE = "r1/z1/s1"


def near(distribute: Any = None, failover: Any = None, **more: Any) -> dict[str, Any]:
    """A policy that heeds localities, and ejects who fails."""
    setting = {key: value for key, value in (("distribute", distribute), ("failover", failover)) if value}
    ejecting = {
        "consecutive5xxErrors": 1,
        "interval": "0.1s",
        "baseEjectionTime": "60s",
        "maxEjectionPercent": 100,
        **more,
    }
    return {"loadBalancer": {"simple": "ROUND_ROBIN", "localityLbSetting": setting}, "outlierDetection": ejecting}


def at(locality: str, *script: int, weight: int = 0) -> Host:
    """A host there."""
    return host(*script, locality=locality, weight=weight)


def at_(locality: str, number: int) -> Host:
    """One of several there; only the first is well."""
    return at(locality, *([] if number == 1 else [500]))


STREET = {"a": at(HERE), "b": at("r1/z1/s2"), "c": at("r1/z2/s1"), "d": at("r2/z1/s1")}
TWO_ZONES = {"a": at("r1/z1"), "b": at("r1/z1", 500), "c": at("r1/z2"), "d": at("r1/z2")}
FOUR = {name: at("r1/z1", *([500] if name in "ab" else [])) for name in "abcd"} | {"e": at("r2/z1")}


def simple(name: str) -> dict[str, Any]:
    """A policy with this balancing."""
    return {"loadBalancer": {"simple": name}}


LOCALITIES = (
    Scenario("two alike", {"a": host(), "b": host()}, CALLS, shares=True),
    Scenario("weights by least requests", {"a": host(weight=3), "b": host(weight=1)}, CALLS, shares=True),
    Scenario("weights in turn", {"a": host(weight=3), "b": host(weight=1)}, CALLS, simple("ROUND_ROBIN"), shares=True),
    Scenario(
        "weights by chance",
        {"a": host(weight=3), "b": host(weight=1)},
        CALLS,
        simple("RANDOM"),
        shares=True,
        shares_instead={"a": 300, "b": 100},
        because="WorkloadEntry.weight promises it",
    ),
    Scenario("a host that is slow gets less", {"a": host(), "b": host()}, CALLS, simple("LEAST_REQUEST"), shares=True),
    Scenario(
        "where hosts are means nothing without detection", STREET, CALLS, simple("ROUND_ROBIN"), here=HERE, shares=True
    ),
    Scenario("the nearest", STREET, CALLS, near(), here=HERE, shares=True),
    Scenario(
        "the nearest is ill: the next subzone",
        {**STREET, "a": at(HERE, 500)},
        AFTERWARDS,
        near(),
        NEVER,
        here=HERE,
        shares=True,
    ),
    Scenario(
        "zone and region are ill: another region",
        {**STREET, "a": at(HERE, 500), "b": at("r1/z1/s2", 500), "c": at("r1/z2/s1", 500)},
        AFTERWARDS,
        near(),
        NEVER,
        here=HERE,
        shares=True,
    ),
    Scenario("half of the near ones are ill", TWO_ZONES, AFTERWARDS, near(), NEVER, here="r1/z1", shares=True),
    Scenario(
        "a quarter of the near ones is ill",
        {**FOUR, "a": at("r1/z1")},
        AFTERWARDS,
        near(),
        NEVER,
        here="r1/z1",
        shares=True,
    ),
    Scenario("two of four near ones are ill", FOUR, AFTERWARDS, near(), NEVER, here="r1/z1", shares=True),
    Scenario(
        "few near ones are well, with a least",
        FOUR,
        AFTERWARDS,
        near(minHealthPercent=70),
        NEVER,
        here="r1/z1",
        shares=True,
    ),
    Scenario(
        "failover to a region",
        {"a": at("r1/z1", 500), "b": at("r2/z1"), "c": at("r3/z1")},
        AFTERWARDS,
        near(failover=[{"from": "r1", "to": "r3"}]),
        NEVER,
        here="r1/z1",
        shares=True,
    ),
    Scenario(
        "80 to 20",
        {"a": at("r1/z1"), "b": at("r1/z2")},
        CALLS,
        near([{"from": "r1/z1/*", "to": {"r1/z1/*": 80, "r1/z2/*": 20}}]),
        here="r1/z1",
        shares=True,
    ),
    Scenario(
        "80 to 20, of which some are nowhere",
        {"a": at("r1/z1"), "b": at("r1/z2"), "c": at("r1/z3")},
        CALLS,
        near([{"from": "r1/z1/*", "to": {"r1/z1/*": 80, "r1/z2/*": 20}}]),
        here="r1/z1",
        shares=True,
    ),
    Scenario(
        "80 to 20, and the 80 are ill",
        {"a": at("r1/z1", 500), "b": at("r1/z2")},
        AFTERWARDS,
        near([{"from": "r1/z1/*", "to": {"r1/z1/*": 80, "r1/z2/*": 20}}]),
        NEVER,
        here="r1/z1",
        shares=True,
    ),
    Scenario(
        "80 to 20, and half of the 80 are ill",
        TWO_ZONES,
        AFTERWARDS,
        near([{"from": "r1/z1/*", "to": {"r1/z1/*": 80, "r1/z2/*": 20}}]),
        NEVER,
        here="r1/z1",
        shares=True,
    ),
    Scenario(
        "tries go to other localities",
        {"a": at("r1/z1", 503), "b": at("r2/z1")},
        (Ask(6),),
        near(consecutive5xxErrors=0),
        {"retries": {"attempts": 3, "retryOn": "5xx", "backoff": "0.001s", "retryRemoteLocalities": True}},
        here="r1/z1",
    ),
    Scenario(
        "three places, each half ill",
        {
            **{f"a{at}": at_("r1/z1/s1", at) for at in (1, 2)},
            **{f"b{at}": at_("r1/z2/s1", at) for at in (1, 2)},
            **{f"c{at}": at_("r2/z1/s1", at) for at in (1, 2)},
        },
        AFTERWARDS,
        near(),
        NEVER,
        here=HERE,
        shares=True,
    ),
    Scenario(
        "three places, each half ill, and a least",
        {
            **{f"a{at}": at_("r1/z1/s1", at) for at in (1, 2)},
            **{f"b{at}": at_("r1/z2/s1", at) for at in (1, 2)},
            **{f"c{at}": at_("r2/z1/s1", at) for at in (1, 2)},
        },
        AFTERWARDS,
        near(minHealthPercent=60),
        NEVER,
        here=HERE,
        shares=True,
    ),
    Scenario(
        "two places, a quarter well, and a least",
        {
            **{f"a{at}": at_("r1/z1/s1", at) for at in (1, 2, 3, 4)} | {"a3": at(HERE, 500)},
            **{f"b{at}": at_("r1/z2/s1", at) for at in (1, 2, 3, 4)} | {"b3": at("r1/z2/s1", 500)},
        },
        (Ask(60, prelude=True), Ask(400)),
        near(minHealthPercent=50),
        NEVER,
        here=HERE,
        shares=True,
    ),
    Scenario(
        "all places are ill, and there is a least",
        {"a": at(HERE, 500), "b": at("r1/z2/s1", 500)},
        AFTERWARDS,
        near(minHealthPercent=10),
        NEVER,
        here=HERE,
        shares=True,
    ),
    Scenario(
        "failover to a region, where places weigh",
        {"a": at("r1/z1"), "b": at("r1/z1", 500), "c": at("r3/z1", weight=3), "d": at("r3/z2"), "e": at("r2/z2")},
        AFTERWARDS,
        near(failover=[{"from": "r1", "to": "r3"}]),
        NEVER,
        here="r1/z1",
        shares=True,
    ),
    Scenario(
        "weights of hosts in places that weigh",
        {
            "a": at("r1/z1", weight=3),
            "b": at("r1/z1", weight=1),
            "c": at("r1/z2", weight=5),
            "d": at("r1/z2", weight=5),
        },
        CALLS,
        near([{"from": "r1/z1/*", "to": {"r1/z1/*": 60, "r1/z2/*": 40}}]),
        here="r1/z1",
        shares=True,
    ),
    Scenario(
        "nobody wants to hear of a place",
        {"a": at("r1/z1"), "b": at("r1/z2")},
        CALLS,
        near([{"from": "r9/*", "to": {"r1/*": 100}}]),
        here="r1/z1",
        shares=True,
    ),
    Scenario(
        "a whole region, by its hosts",
        {"a": at("r1/z1"), "b": at("r1/z2", weight=3), "c": at("r2/z1")},
        CALLS,
        near([{"from": "r1/*", "to": {"r1/*": 50, "r2/*": 50}}]),
        here="r1/z1",
        shares=True,
    ),
    Scenario(
        "a busy host gets less",
        {"a": host(answer(delay=0.5)), "b": host()},
        (Ask(60, together=True),),
        simple("LEAST_REQUEST"),
        anonymous=True,
    ),
    Scenario(
        "weights, and one is ejected",
        {"a": host(500, weight=5), "b": host(weight=3), "c": host(weight=1)},
        AFTERWARDS,
        near(),
        NEVER,
        shares=True,
    ),
    Scenario(
        "tries go through three places",
        {"a": at("r1/z1/s1", 503), "b": at("r1/z2/s1", 503), "c": at("r2/z1/s1", 503)},
        (Ask(3),),
        near(consecutive5xxErrors=0),
        {"retries": {"attempts": 6, "retryOn": "5xx", "backoff": "0.001s", "retryRemoteLocalities": True}},
        here=HERE,
    ),
    Scenario(
        "tries stay in their place",
        {"a": at("r1/z1/s1", 503), "b": at("r1/z2/s1", 503)},
        (Ask(3),),
        near(consecutive5xxErrors=0),
        {"retries": {"attempts": 3, "retryOn": "5xx", "backoff": "0.001s"}},
        here=HERE,
    ),
    Scenario(
        "few are well anywhere",
        {
            **{f"a{at}": at_("r1/z1/s1", at) for at in (1, 2, 3, 4)},
            **{f"b{at}": at_("r1/z2/s1", at) for at in (1, 2, 3, 4, 5, 6)},
        },
        (Ask(80, prelude=True), Ask(400)),
        near(),
        NEVER,
        here=HERE,
        shares=True,
    ),
)
