"""What the snapshot gains between releases: named, and never sent to a proxy that does not know it."""

from __future__ import annotations

from enum import StrEnum
from pathlib import Path
from typing import Any

import attrs
import pytest

from meshd.errors import ConfigError
from meshd.protocol.snapshot.codec import Codecs
from meshd.protocol.snapshot.formats import FIRST_FORMAT, GATES, Gate, gates_by_part
from tests.protocol.snapshot.schema import operators, schema

RECORDS = {int(path.stem): path for path in (Path(__file__).parent / "formats").glob("*.txt")}
"""What each frozen format has, as its own code said (``schema.py``)."""

NEVER_WRITTEN = {"Listener.needs_aliases", "Listener.needs_first_line"}

GUARDS = {
    *("Authorization", "AuthorizationPolicy", "AuthorizationRule", "Source", "Operation", "Condition"),
    *("DownstreamTls", "UpstreamTls", "TlsMode", "ConnectionLimits"),
    *("StringMatch", "MatchKind", "HeaderMatch", "QueryMatch", "RouteMatch", "FilterChainMatch"),
}
"""Whatever these gain decides who gets through, or which rule counts."""

STRICTER_DEFAULTS: set[str] = set()
"""A proxy of the last release gets these without a setting, so it goes on with its own default and takes changes."""


def released(number: int = FIRST_FORMAT) -> dict[str, str]:
    return dict(line.split(": ", 1) for line in RECORDS[number].read_text(encoding="utf-8").splitlines())


@pytest.mark.parametrize("number", sorted({FIRST_FORMAT, *RECORDS}))
def test_a_proxy_of_a_frozen_format_gets_exactly_what_that_format_has(number: int) -> None:
    gates = gates_by_part(gate for gate in GATES if gate.since > number)
    known, now = released(number), schema(lambda part: part not in gates)
    new = sorted(now.keys() - known.keys())
    assert new == [], (
        f"write a line for each into GATES of meshd/protocol/snapshot/formats.py, with a format above {number}"
    )
    changed = {part: (known[part], now[part]) for part in now.keys() & known.keys() if known[part] != now[part]}
    assert changed == {}, (
        "released proxies read these otherwise. A class that a union has gained is a line of GATES; "
        "anything else stays as it was, with something new beside it"
    )
    removed = {part for part in known.keys() - now.keys() if not part.startswith("%")}
    assert removed <= NEVER_WRITTEN, "saved snapshots may have these"


def test_logs_and_headers_have_the_operators_of_the_last_release() -> None:
    known = {part: use for part, use in released().items() if part.startswith("%")}
    assert operators() == known, "released proxies reject a new operator, so its format needs a field in GATES"


@pytest.mark.slow
def test_gates_name_what_there_is() -> None:
    names = {part.partition(".")[0] for part in schema()}
    unknown = [part for part in gates_by_part(GATES) if part not in schema() and part not in names]
    assert unknown == [], "no field, class, member or branch of the snapshot has this name"
    assert len(gates_by_part(GATES)) == sum(len(gate.covers) for gate in GATES), "a part came once"


def test_what_decides_who_gets_through_protects() -> None:
    lax = [
        part for part, gate in gates_by_part(GATES).items() if part.partition(".")[0] in GUARDS and not gate.protects
    ]
    assert set(lax) == STRICTER_DEFAULTS


def test_only_a_registration_is_written_for_its_reader() -> None:
    others = {"CertificateRequest", "PollStatus", "PartsRequest"}
    assert [part for part in gates_by_part(GATES) if part.partition(".")[0] in others] == [], "say it in a header"


def test_what_a_gate_covers_can_be_left_out() -> None:
    parts = schema()
    needed = [
        part for part in gates_by_part(GATES) if "." in part and part in parts and _is_needed_field(part, parts[part])
    ]
    assert needed == [], "a new field needs a default"


def _is_needed_field(part: str, what: str) -> bool:
    return not part.startswith("Snapshot.") and " = " not in what and not what.startswith("'")


# How a codec leaves out, marks, and goes on without.


class Colour(StrEnum):
    RED = "red"
    BLUE = "blue"


@attrs.frozen
class Old:
    text: str = ""


@attrs.frozen
class Fancy:
    many: tuple[int, ...] = ()


@attrs.frozen
class Guard:
    limit: int = 1


@attrs.frozen
class Whole:
    name: str
    colour: Colour = Colour.RED
    colours: tuple[Colour, ...] = ()
    side: Old | Fancy | Guard | None = None
    sides: tuple[Old | Fancy | Guard, ...] = ()
    hashing: Fancy | None = None
    quota: int = 0


NEW = (
    Gate("fancy things", 2, "Fancy", "Whole.hashing", protects=False),
    Gate("blue", 2, "Colour.BLUE", protects=False),
    Gate("quotas", 2, "Whole.quota", protects=True),
    Gate("guards", 2, "Guard", protects=True),
)

FULL = Whole(
    "n", Colour.BLUE, (Colour.BLUE, Colour.RED), Fancy((1,)), (Old("a"), Fancy((2,)), Old("b")), hashing=Fancy()
)


def test_what_a_reader_lacks_is_left_out_and_told() -> None:
    codecs = Codecs(1, gates=NEW)
    assert codecs.of(Whole).write(FULL) == {
        "name": "n",
        "colours": ["red"],
        "sides": [{"type": "Old", "text": "a"}, {"type": "Old", "text": "b"}],
    }
    assert codecs.take_omitted() == ("blue", "fancy things")
    assert codecs.take_omitted() == ()
    assert codecs.of(Whole).write(Whole("n")) == {"name": "n"}
    assert codecs.take_omitted() == ()


@pytest.mark.parametrize(
    ("value", "what"), [(Whole("n", quota=1), "quotas"), (Whole("n", sides=(Old(), Guard())), "guards")]
)
def test_what_protects_is_not_left_out(value: Whole, what: str) -> None:
    with pytest.raises(
        ConfigError, match=f"the new configuration needs {what}, which this release of the proxy does not support"
    ):
        Codecs(1, gates=NEW).of(Whole).write(value)


def test_a_reader_that_knows_it_gets_it_marked_if_it_could_do_without() -> None:
    codecs = Codecs(2, gates=NEW)
    value = attrs.evolve(FULL, quota=3)
    plain: Any = codecs.of(Whole).write(value)
    assert plain["quota"] == 3
    assert plain["hashing?"] == {}
    assert plain["colour"] == "blue?"
    assert plain["sides"][1] == {"type": "Fancy?", "many": [2]}
    assert codecs.of(Whole).read(plain, "$") == value
    assert codecs.take_omitted() == ()
    assert "?" not in str(Codecs(gates=NEW).of(Whole).write(value)), "people see no marks"


def test_a_release_leaves_aside_what_it_does_not_know_and_may_do_without() -> None:
    plain: Any = {
        "name": "n",
        "later?": {"x": 1},
        "colour": "green?",
        "colours": ["red", "green?"],
        "side": {"type": "Later?", "x": 1},
        "sides": [{"type": "Old"}, {"type": "Later?"}, {"type": "Old", "text": "b", "font?": 1}],
    }
    codecs = Codecs()
    assert codecs.of(Whole).read(plain, "$") == Whole("n", colours=(Colour.RED,), sides=(Old(), Old("b")))
    assert codecs.take_omitted() == ("Colour.green", "Later", "Old.font", "Whole.later")


@pytest.mark.parametrize(
    "plain",
    [
        {"name": "n", "later": 1},
        {"name": "n", "colour": "green"},
        {"name": "n", "sides": [{"type": "Later"}]},
        {"name": "n", "sides": [{"type": "Old", "later": 1}]},
    ],
)
def test_what_has_no_mark_is_refused(plain: Any) -> None:
    with pytest.raises(ConfigError):
        Codecs().of(Whole).read(plain, "$")


def test_a_lenient_reader_leaves_every_unknown_field_aside() -> None:
    codecs = Codecs(lenient=True)
    plain: Any = {"name": "n", "later": 1, "sides": [{"type": "Old", "later": 1}]}
    assert codecs.of(Whole).read(plain, "$") == Whole("n", sides=(Old(),))
