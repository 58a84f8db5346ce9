"""Sends the calls of a scenario to a proxy, and compares the outcomes of two proxies."""

from __future__ import annotations

from base64 import b64encode
from collections import Counter
from collections.abc import Iterator, Mapping
from math import sqrt
from typing import Any

import attrs
import trio

from meshd.errors import MeshdError
from meshd.net.abc import Connection, Listener, Network
from meshd.net.address import Address
from tests.interop.agreement.scenario import AUTHORIZER, Ask, Host, Scenario
from tests.support.fakes.backends import Answer, FakeClient, FakeUpstream, Received, answer

APART = 0.02
"""Seconds between calls that are made together, so that they come in order."""
PAUSE = 0.02
"""Seconds after a call, in which Envoy's threads tell each other of an ejection."""
MANY = 100
"""So many calls are about shares, and need no pause."""
LATE = 0.15
"""Seconds that copies of the last calls may take."""
CALL = "x-call"
LOG = {
    "call": "%REQ(X-CALL)%",
    "flags": "%RESPONSE_FLAGS%",
    "detail": "%RESPONSE_CODE_DETAILS%",
    "tries": "%UPSTREAM_REQUEST_ATTEMPT_COUNT%",
}
"""The access log of either proxy."""
DEVIATIONS = 5
"""Standard deviations between two shares that chance may make: it does so once in a million."""


@attrs.frozen
class Called:
    """One call, as its caller saw it; no answer: it broke off, or the caller had enough."""

    name: str
    answer: Answer | None


@attrs.frozen
class Outcome:
    """What came of a scenario."""

    lines: tuple[str, ...]
    """For each ask, how often what came."""
    shares: Mapping[str, int]
    """Requests of the last ask by host."""


class ClientNetwork:
    """A network for calls, whose connections can all be closed in the end."""

    def __init__(self, network: Network) -> None:
        self._network = network
        self.connections: list[Connection] = []

    async def connect(self, address: Address, *, source: str = "") -> Connection:
        connection = await self._network.connect(address, source=source)
        self.connections.append(connection)
        return connection

    def listen(self, address: Address, *, backlog: int = 1024) -> Listener:
        return self._network.listen(address, backlog=backlog)

    def close(self) -> None:
        for each in self.connections:
            each.close()


def backend(name: str, host: Host) -> FakeUpstream:
    """A host that answers by its script."""
    *first, last = [answer(each) if isinstance(each, int) else each for each in host.script]
    made = FakeUpstream(name, last)
    made.script(*first)
    return made


@attrs.frozen
class ScenarioNetwork:
    """Where a scenario is played."""

    network: Network
    proxy: Address
    places: Mapping[str, Address]
    """Where the hosts are."""


async def run_scenario(scenario: Scenario, stage: ScenarioNetwork, nursery: trio.Nursery) -> list[list[Called]]:
    """Make the calls, ask by ask."""
    calling = ClientNetwork(stage.network)
    client = FakeClient(calling, nursery)
    began = trio.current_time()
    asked = []
    for number, ask in enumerate(scenario.asks):
        await trio.sleep_until(max(trio.current_time(), began + ask.at))
        found: list[Called] = []

        async def call(at: int, ask: Ask = ask, number: int = number, found: list[Called] = found) -> None:
            await trio.sleep(at * APART if ask.together else 0)
            name = f"{scenario.name}/{number}/{at}"
            found.append(Called(name, await _call(client, stage, scenario, ask, name)))

        if ask.together:
            async with trio.open_nursery() as together:
                for at in range(ask.count):
                    together.start_soon(call, at)
        else:
            for at in range(ask.count):
                await call(at)
                await trio.sleep(PAUSE if ask.count < MANY else 0)
        asked.append(found)
    await trio.sleep(LATE)
    calling.close()
    return asked


async def _call(client: FakeClient, stage: ScenarioNetwork, scenario: Scenario, ask: Ask, name: str) -> Answer | None:
    headers = [(CALL.encode(), name.encode())]
    headers += [(key.encode(), value.encode()) for key, value in ask.headers.items()]
    number = name.rpartition("/")[2]
    if ask.keys:
        headers.append((ask.keys.encode(), number.encode()))
    if ask.session:
        headers.append(_session(scenario.session, stage.places[ask.session]))
    if ask.protocol == "grpc":
        headers += [(b"content-type", b"application/grpc"), (b"te", b"trailers")]
    try:
        with trio.move_on_after(ask.patience):
            return await client.request(
                stage.proxy,
                "POST" if ask.protocol == "grpc" else ask.method,
                ask.target.replace("{}", number),
                host=domain(scenario),
                headers=headers,
                body=ask.body,
                http2=ask.protocol != "http",
            )
    except MeshdError:
        pass
    return None


def _session(name: str, address: Address) -> tuple[bytes, bytes]:
    """What a client repeats that was with this host: Envoy's own form (``cookie.proto``)."""
    place = str(address).encode()
    if name.startswith("header "):
        return name.removeprefix("header ").encode(), b64encode(place)
    return b"cookie", name.encode() + b'="' + b64encode(b"\n" + bytes([len(place)]) + place) + b'"'


def domain(scenario: Scenario, service: str = "") -> str:
    """The host by which a service of a scenario is called."""
    words = "-".join("".join(letter if letter.isalnum() else " " for letter in scenario.name).split())
    return f"{service}{'.' if service else ''}{words}.test".lower()


def outcome(
    scenario: Scenario,
    asked: list[list[Called]],
    backends: Mapping[str, FakeUpstream],
    log: Mapping[str, Mapping[str, Any]],
) -> Outcome:
    """What is to be the same.

    Args:
        scenario: What was played.
        asked: Its calls.
        backends: By name.
        log: The proxy's access log, by call.
    """
    seen: dict[str, list[tuple[str, Received]]] = {}
    shares: Counter[str] = Counter()
    for name, each in backends.items():
        for request in each.requests:
            call = (request.headers.get(CALL.encode()) or b"").decode()
            seen.setdefault(call, []).append((name, request))
            shares[name] += call.split("/")[1:2] == [str(len(asked) - 1)]
    lines = []
    for ask, calls in zip(scenario.asks, asked, strict=True):
        if ask.prelude:
            lines.append("prelude")
            continue
        keyed = ask.keys or "{}" in ask.target
        told = Counter(
            (f"{each.name.rpartition('/')[2]}: " if keyed else "")
            + _tell(scenario, each, seen.get(each.name, []), log.get(each.name, {}))
            for each in calls
        )
        lines.append(
            "; ".join(
                f"{'some' if scenario.anonymous or scenario.shares else count} x {what}"
                for what, count in sorted(told.items())
            )
        )
    if scenario.connections:
        lines.append(", ".join(f"{each.connections} connections to {name}" for name, each in backends.items()))
    return Outcome(tuple(lines), shares)


def _tell(scenario: Scenario, call: Called, seen: list[tuple[str, Received]], logged: Mapping[str, Any]) -> str:
    """A call in a line: status, flags, why, tries, hosts."""
    got = call.answer
    if got is None:
        words = ["no answer"]
    else:
        status = (got.trailers or got.headers).get(b"grpc-status")
        words = [str(got.status) + (f"/{status.decode()}" if status is not None else "")]
        if logged.get("detail") != "via_upstream":
            words.append(repr(got.body.decode()))
        words += [f"{name}={got.header(name)}" for name in scenario.answered]
    flags = ",".join(sorted((logged.get("flags") or "-").split(",")))
    detail = (logged.get("detail") or "-").partition("|")[0].rstrip("}")
    words += [f"[{flags}]", detail, f"tries={logged.get('tries')}"]
    return " ".join(words + _hosts(scenario, seen))


def _hosts(scenario: Scenario, seen: list[tuple[str, Received]]) -> list[str]:
    known: list[str] = []
    words = []
    for request in [request for name, request in seen if name == AUTHORIZER]:
        words += [f"asked {request.method.decode()} {request.target.decode()} {request.body!r}"]
        words += [f"{header}={request.headers.get(header.encode())!r}" for header in scenario.asked]
    seen = [each for each in seen if each[0] != AUTHORIZER]

    def order(each: tuple[str, Received]) -> tuple[bool, str, float]:
        """Tries in time, then copies by name: nobody says which of them comes first."""
        name, request = each
        return (name not in scenario.hosts, "" if name in scenario.hosts else name, request.at)

    for name, request in sorted(seen, key=order):
        if name not in known:
            known.append(name)
        shown = "any" if scenario.shares else f"host{known.index(name) + 1}" if scenario.anonymous else name
        attempt = (request.headers.get(b"x-envoy-attempt-count") or b"-").decode()
        words.append(f"{shown}#{attempt}")
        for header in scenario.received:
            value = request.authority if header == "host" else request.headers.get(header.encode())
            words.append(f"{header}={None if value is None else value.decode()}")
    return words


def disagreements(scenario: Scenario, envoy: Outcome, meshd: Outcome) -> Iterator[str]:
    """What is not as it should be; a difference that has gone is wrong, too."""
    for at, (theirs, ours) in enumerate(zip(envoy.lines, meshd.lines, strict=True)):
        intended = scenario.instead.get(at)
        if intended == theirs:
            yield f"envoy does the same by now: {theirs}"
        elif ours != (intended or theirs):
            yield f"envoy: {theirs}\nmeshd: {ours}" + (f"\nmeant: {intended}" if intended else "")
    if not scenario.shares:
        return
    odd = list(_odd(envoy.shares, meshd.shares))
    if not scenario.shares_instead:
        yield from odd
        return
    if not odd:
        yield "envoy has the same shares by now"
    yield from _odd(scenario.shares_instead, meshd.shares)


def _odd(expected: Mapping[str, int], found: Mapping[str, int]) -> Iterator[str]:
    one, two = sum(expected.values()), sum(found.values())
    for name in sorted({*expected, *found}):
        first, second = expected.get(name, 0) / one, found.get(name, 0) / two
        likely = (expected.get(name, 0) + found.get(name, 0)) / (one + two)
        if abs(first - second) > DEVIATIONS * sqrt(likely * (1 - likely) * (1 / one + 1 / two)):
            yield f"{name} should get {first:.0%}, and got {second:.0%}"
