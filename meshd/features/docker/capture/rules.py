"""The rules that hold new containers on the machine. Pure.

Docker has no hook between the creation of a container's network and the start of its process. But each start creates a
virtual interface with a new name. So the machine drops the packets of each new interface, until the agent has released
its name. TCP repeats a dropped packet, so callers only wait.

The rules exist three times, because no single place survives everything:

* The live table of nftables belongs to the agent's socket. No other program can change it, and it ends with the agent.
  Only this table holds all bridges, and only while the agent renews its lease.
* The lasting table holds the bridges with labelled containers while no agent runs. ``nft flush ruleset`` removes it.
* Chains of iptables open the networks that Docker has closed for meshd. They repeat the hold, so that an opening never
  outlasts it. They also replace both tables on a machine without nftables, but need ``br_netfilter``.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import Final

import attrs

from meshd.capture.iptables import SavedRules, render
from meshd.features.docker.capture.messages import FIRST_EPHEMERAL_PORT
from meshd.features.docker.capture.redirect import NEIGHBOUR_DISCOVERY
from meshd.units import SECONDS

PREFIX: Final = "MESHD_"
DOCKER_CHAIN: Final = "DOCKER-USER"
"""Docker evaluates it before its own rules."""
DOCKER_TABLES: Final = ("ip docker-bridges", "ip6 docker-bridges")
"""Those of Docker's firewall backend ``nftables``."""
DOCKER_FORWARD: Final = "filter-FORWARD"
DEFAULT_BRIDGES: Final = frozenset({"docker0", "br-+"})
LEASE_TTL: Final = 10 * SECONDS
"""How long an agent that hangs can delay the new containers of other networks."""
_OWNER: Final = re.compile(rf"{PREFIX}(?:HOST|[0-9A-F]{{8}})(?=_|$)")
_CALLERS: Final = {"mangle": ("INPUT", "FORWARD"), "filter": (DOCKER_CHAIN, "FORWARD")}

Chains = Mapping[str, Mapping[str, Sequence[str]]]
"""Rules by table and chain, as ``iptables-save`` writes them."""


@attrs.frozen(kw_only=True)
class Hold:
    """The wanted rules of the machine."""

    released: frozenset[str] = frozenset()
    """The interfaces whose packets pass."""
    exempt: frozenset[str] = frozenset()
    """The interfaces whose packets pass outside of ``bridges``."""
    bridges: frozenset[str] = frozenset()
    """The bridges that are held also while no agent runs."""
    ports: frozenset[str] = frozenset()
    """The present interfaces of these bridges."""
    hardware_addresses: frozenset[str] = frozenset()
    """Those of these bridges."""
    temporary_bridges: frozenset[str] = DEFAULT_BRIDGES
    """All bridges of Docker, as patterns of iptables."""
    opened: frozenset[str] = frozenset()
    """The bridges that Docker has closed for meshd with ``enable_icc=false``."""


@attrs.frozen(kw_only=True)
class NftFeatures:
    """What the kernel supports."""

    has_owners: bool = False
    """Linux 5.12 has added tables that belong to a socket."""
    has_bridge_names: bool = False
    """They need the module ``nft_meta_bridge``."""


def chain_of(project: str | None) -> str:
    """The name of an agent's main chain. ``project``: its Compose project; None outside of a container."""
    return PREFIX + ("HOST" if project is None else hashlib.sha256(project.encode()).hexdigest()[:8].upper())


def table_of(chain: str, *, is_live: bool) -> str:
    """The family and name of an agent's table."""
    return f"bridge {chain.lower()}{'_live' if is_live else ''}"


def find_owners(saved: SavedRules, tables: Iterable[str] = ()) -> set[str]:
    """The main chains of all agents that have chains or tables."""
    names = [chain for chains in saved.chains.values() for chain in chains]
    names += [each.removeprefix("bridge ").upper() for each in tables]
    return {found[0] for each in names if (found := _OWNER.match(each))}


def find_released(chain: str, saved: SavedRules, listed_set: str) -> frozenset[str]:
    """The interfaces that the previous agent has released, from its set of nftables or its chains."""
    senders = (each for each in saved.rules.get("mangle", ()) if each.startswith(f"-A {chain}_FROM "))
    return frozenset(re.findall(r'veth[^\s"]+', listed_set or " ".join(senders)))


def render_table(chain: str, hold: Hold, features: NftFeatures, *, is_live: bool) -> str:
    """The input for ``nft`` that replaces the contents of a table in one step."""
    table = table_of(chain, is_live=is_live)
    lines = [f"add table {table} {{ {'flags owner;' if is_live and features.has_owners else ''} }}"]
    lines.append(f"flush table {table}")

    def add_set(name: str, key: str, elements: Sequence[str]) -> None:
        # With `type` instead of `typeof`, nft 1.1.3 writes a set that crashes an older nft of the machine.
        lines.extend((f"add set {table} {name} {{ typeof {key}; }}", f"flush set {table} {name}"))
        if elements:
            lines.append(f"add element {table} {name} {{ {', '.join(elements)} }}")

    add_set("released", "iifname", _quoted(hold.released))
    add_set("ports", "iifname; flags dynamic; size 65535", _quoted(hold.ports))
    if is_live:
        add_set("exempt", "iifname", _quoted(hold.exempt - hold.released))
        lines += [f"add set {table} lease {{ typeof meta pkttype; flags timeout; }}", render_lease(chain)]
    jumps = {}
    for name, side in (("sender", "i"), ("receiver", "o")):
        lines.append(f"add chain {table} {name}")
        lines += [f"add rule {table} {name} {each}" for each in _port_rules(side, hold, features, is_live=is_live)]
        jumps[side] = f'{side}ifname "veth*" {side}ifname != @released jump {name}'
    for hook, sides in (("prerouting", "i"), ("forward", "io"), ("output", "o")):
        lines.append(f"add chain {table} {hook} {{ type filter hook {hook} priority -250; policy accept; }}")
        lines += [f"add rule {table} {hook} {jumps[side]}" for side in sides]
    return "\n".join(lines)


def render_lease(chain: str) -> str:
    """The input for ``nft`` that renews the lease in the live table."""
    lease = f"{table_of(chain, is_live=True)} lease"
    # Each packet has one of these types, so the set matches all packets until its elements expire.
    elements = (f"{each} timeout {LEASE_TTL:.0f}s" for each in ("host", "broadcast", "multicast", "other"))
    return f"flush set {lease}\nadd element {lease} {{ {', '.join(elements)} }}"


def _port_rules(side: str, hold: Hold, features: NftFeatures, *, is_live: bool) -> Iterator[str]:
    """The rules for a packet from (``i``) or to (``o``) an interface that is not released."""
    is_sender = side == "i"
    # Not every kernel tells the name of the bridge. But packets pass only between the ports of one bridge.
    yield f"{'o' if is_sender else 'i'}ifname @ports add @ports {{ {side}ifname }}"
    yield "ether type arp return"
    yield f"icmpv6 type {min(NEIGHBOUR_DISCOVERY)}-{max(NEIGHBOUR_DISCOVERY)} return"
    # A resolver repeats a lost query only after seconds.
    yield "udp dport 53 return" if is_sender else f"udp sport 53 udp dport >= {FIRST_EPHEMERAL_PORT} return"
    yield f"{side}ifname @ports drop"
    yield from (f"ether {'daddr' if is_sender else 'saddr'} {each} drop" for each in sorted(hold.hardware_addresses))
    if features.has_bridge_names:
        yield from (f"meta {side}brname {each} drop" for each in _quoted(hold.bridges))
    if is_live:
        yield f"{side}ifname != @exempt meta pkttype @lease drop"


def is_plain_name(interface: str) -> bool:
    """Whether rules can contain the name of an interface. Linux also allows quotes and wildcards in it."""
    return re.fullmatch(r"[A-Za-z0-9_.@=-]{1,15}", interface) is not None


def _quoted(names: Iterable[str]) -> list[str]:
    return [f'"{each}"' for each in sorted(names)]


def render_opening(chain: str, opened: Iterable[str], table: str, listing: str) -> str:
    """The input for ``nft`` that opens exactly these bridges in a table of Docker; "" if they are open.

    A drop is final in nftables, so the rules must be in Docker's chain. ``listing`` is that chain, with handles.
    """
    present = dict(re.findall(rf'iifname ("[^"]+") .* comment "{chain}" # handle (\d+)', listing))
    wanted, place = _quoted(opened), f"{table} {DOCKER_FORWARD}"
    lines = [f"delete rule {place} handle {handle}" for name, handle in present.items() if name not in wanted]
    missing = (each for each in wanted if each not in present)
    lines += [f'insert rule {place} iifname {each} oifname {each} accept comment "{chain}"' for each in missing]
    return "\n".join(lines)


def wanted_chains(chain: str, hold: Hold, *, ipv6: bool, lease_end: float | None = None) -> Chains:
    """The chains of iptables. They hold all bridges of Docker until ``lease_end``, in seconds since the epoch."""
    established = "-m conntrack --ctstate ESTABLISHED"
    sender, receiver = "-m physdev --physdev-in {}", "-m physdev --physdev-out {} --physdev-is-bridged"
    discovery = [f"-p ipv6-icmp -m icmp6 --icmpv6-type {each} -j RETURN" for each in NEIGHBOUR_DISCOVERY if ipv6]

    def port_rules(port: str, lookup: str) -> Iterator[str]:
        yield from (f"{port.format(each)} -j RETURN" for each in sorted(hold.released))
        yield f"-p udp -m udp {lookup} -j RETURN"
        yield from (f"-i {each} -j DROP" for each in sorted(hold.bridges))
        if lease_end is not None:
            until = datetime.fromtimestamp(lease_end, UTC).strftime("%Y-%m-%dT%H:%M:%S")
            yield from (f"{port.format(each)} -j RETURN" for each in sorted(hold.exempt - hold.released))
            yield from (f"-i {each} -m time --datestop {until} -j DROP" for each in sorted(hold.temporary_bridges))

    main = [
        # No connection begins without a SYN, so most packets need not pass the lists of interfaces.
        f"-p tcp -m tcp ! --tcp-flags SYN SYN {established} -j RETURN",
        *discovery,
        f"{sender.format('veth+')} -j {chain}_FROM",
        f"{receiver.format('veth+')} -j {chain}_TO",
    ]
    lists = {
        f"{chain}_FROM": list(port_rules(sender, "--dport 53")),
        f"{chain}_TO": list(port_rules(receiver, f"--sport 53 {established}")),
    }
    tables = {"mangle": {chain: main, **lists}}
    if hold.opened:
        targets = (f"{chain}_HOLD", "ACCEPT")
        opening = [f"-i {each} -o {each} -j {target}" for each in sorted(hold.opened) for target in targets]
        tables["filter"] = {chain: opening, f"{chain}_HOLD": main, **lists}
    return tables


def render_chains(chain: str, wanted: Chains, saved: SavedRules) -> str:
    """The input for ``iptables-restore --noflush`` that gives an agent exactly these chains; "" if it has them."""
    tables = {}
    for table, callers in _CALLERS.items():
        chains, names = wanted.get(table, {}), saved.chains.get(table, ())
        present: dict[str, list[str]] = {name: [] for name in names}
        for line in saved.rules.get(table, ()):
            name, _, rule = line.removeprefix("-A ").partition(" ")
            present.setdefault(name, []).append(rule)
        surplus = [each for each in names if f"{each}_".startswith(f"{chain}_") and each not in chains]
        changed = [name for name, rules in chains.items() if present.get(name) != rules]
        # The declaration of a chain also empties it.
        lines = [f":{name} - [0:0]" for name in (*changed, *surplus)]
        lines += [f"-A {name} {rule}" for name in changed for rule in chains[name]]
        for caller in callers:
            if caller != DOCKER_CHAIN or caller in present:
                lines += _jump_changes(caller, present.get(caller, []), f"-j {chain}", is_wanted=bool(chains))
        if lines:
            tables[table] = [*lines, *(f"-X {name}" for name in surplus)]
    return render(tables) if tables else ""


def _jump_changes(caller: str, rules: list[str], jump: str, *, is_wanted: bool) -> Iterator[str]:
    """In FORWARD, the jump follows the rules of the user, and precedes those of Docker."""
    if is_wanted and jump in rules and {"-j DOCKER-FORWARD", "-j RETURN"}.isdisjoint(rules[: rules.index(jump)]):
        return
    yield from (f"-D {caller} {jump}" for each in rules if each == jump)
    if is_wanted:
        others, user_jump = [each for each in rules if each != jump], f"-j {DOCKER_CHAIN}"
        yield f"-I {caller} {others.index(user_jump) + 2 if user_jump in others else 1} {jump}"
