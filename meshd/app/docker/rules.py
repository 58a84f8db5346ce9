"""The kernel rules of a Docker machine, which hold new containers. Pure.

Docker has no hook between the creation of a container's network and the start of its process. But each start creates a
virtual interface with a new name. So the machine drops the packets of every interface on Docker's bridges, until the
agent has released its name. TCP repeats a dropped packet, so callers only wait.

The bridges with labelled containers are held also while no agent runs. The rules for all other bridges end by
themselves, so that an agent that was killed does not block the whole machine.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Final

import attrs

from meshd.app.docker.capture import NEIGHBOUR_DISCOVERY
from meshd.proxy.capture.iptables import SavedRules, render

PREFIX: Final = "MESHD_"
DOCKER_CHAIN: Final = "DOCKER-USER"
"""Docker evaluates it before its own rules."""
DEFAULT_BRIDGES: Final = frozenset({"docker0", "br-+"})


@attrs.frozen(kw_only=True)
class Hold:
    """The wanted rules of the machine."""

    released: frozenset[str]
    """The interfaces whose packets pass."""
    bridges: frozenset[str] = frozenset()
    """The bridges that are always held."""
    temporary_bridges: frozenset[str] = DEFAULT_BRIDGES
    until: float = 0.0
    """The end of the rules for ``temporary_bridges``, in seconds since the epoch."""
    opened: frozenset[str] = frozenset()
    """The bridges that Docker has closed for meshd with ``enable_icc=false``."""


def chain_of(project: str | None) -> str:
    """The name of an agent's main chain. ``project``: its Compose project; None outside of a container."""
    return PREFIX + ("HOST" if project is None else hashlib.sha256(project.encode()).hexdigest()[:8].upper())


def owner_chains(saved: SavedRules) -> set[str]:
    """The main chains of all agents."""
    own = (chain for chains in saved.chains.values() for chain in chains if chain.startswith(PREFIX))
    return {PREFIX + chain.split("_")[1] for chain in own}


def render_hold(chain: str, hold: Hold, saved: SavedRules, *, ipv6: bool) -> str:
    """The input for ``iptables-restore --noflush`` that replaces the rules of one agent in one step."""
    text = _render_chains("mangle", dict(_hold_chains(chain, hold, ipv6=ipv6)), ("INPUT", "FORWARD"), saved)
    if hold.opened and DOCKER_CHAIN in saved.chains.get("filter", ()):
        # This table comes second, so that a bridge opens only when its containers are held.
        rules = [f"-i {each} -o {each} -j ACCEPT" for each in sorted(hold.opened)]
        text += _render_chains("filter", {chain: rules}, (DOCKER_CHAIN,), saved)
    return text


def render_removal(chains: set[str], saved: SavedRules) -> str:
    """The input for ``iptables-restore --noflush`` that removes the rules of some agents."""
    lines = {}
    for table, present in saved.chains.items():
        own = [each for each in present if "_".join(each.split("_")[:2]) in chains]
        jumps = [f"-D{each[2:]}" for each in saved.rules.get(table, ()) if each.split()[-1] in chains]
        if own:
            lines[table] = [*jumps, *(f"-F {each}" for each in own), *(f"-X {each}" for each in own)]
    return render(lines)


def _render_chains(table: str, chains: dict[str, list[str]], callers: tuple[str, ...], saved: SavedRules) -> str:
    main = next(iter(chains))
    # The declaration of a chain also empties it.
    lines = [f":{name} - [0:0]" for name in chains]
    lines += [f"-A {name} {rule}" for name, rules in chains.items() for rule in rules]
    lines += [f"-I {each} 1 -j {main}" for each in callers if f"-A {each} -j {main}" not in saved.rules.get(table, ())]
    return render({table: lines})


def _hold_chains(chain: str, hold: Hold, *, ipv6: bool) -> Iterator[tuple[str, list[str]]]:
    established = "-m conntrack --ctstate ESTABLISHED"
    discovery = [f"-p ipv6-icmp --icmpv6-type {each} -j RETURN" for each in NEIGHBOUR_DISCOVERY] if ipv6 else []
    main = [
        # No connection begins without a SYN, so most packets need not pass the lists of interfaces.
        f"-p tcp ! --tcp-flags SYN SYN {established} -j RETURN",
        *discovery,
        f"-m physdev --physdev-in veth+ -j {chain}_FROM",
        f"-m physdev --physdev-out veth+ --physdev-is-bridged -j {chain}_TO",
    ]
    yield chain, main
    # A resolver repeats a lost query only after seconds.
    names = sorted(hold.released)
    senders = [f"-m physdev --physdev-in {each} -j RETURN" for each in names]
    yield f"{chain}_FROM", [*senders, "-p udp --dport 53 -j RETURN", f"-j {chain}_DROP"]
    receivers = [f"-m physdev --physdev-out {each} --physdev-is-bridged -j RETURN" for each in names]
    yield f"{chain}_TO", [*receivers, f"-p udp --sport 53 {established} -j RETURN", f"-j {chain}_DROP"]
    until = datetime.fromtimestamp(hold.until, UTC).strftime("%Y-%m-%dT%H:%M:%S")
    temporary = [f"-i {each} -m time --datestop {until} -j DROP" for each in sorted(hold.temporary_bridges)]
    yield f"{chain}_DROP", [*(f"-i {each} -j DROP" for each in sorted(hold.bridges)), *temporary]
