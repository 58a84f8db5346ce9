"""The keys of the shared state fit into Secrets, whatever their number and their names."""

from __future__ import annotations

import re
from base64 import b64decode
from itertools import count
from random import Random

import pytest

from meshd.control.replicas.kubernetes.layout import GROUPS, Content, Entry, Layout, group_of_part
from meshd.errors import ConfigError

MIB = 1024 * 1024
NUMBERS = count()


def changed(layout, puts, deletes=()):
    entries = {key: Entry(value, layout.revision + 1) for key, value in puts.items()}
    return layout.changed(entries, deletes, lambda group: f"state-{group.name}-{next(NUMBERS)}")


def size_of(entries):
    return sum(len(b64decode(value)) for value in Content(entries).to_data().values())


def test_each_key_is_in_one_secret_and_no_secret_is_too_large():
    rng, layout, expected = Random(1), Layout(), {}
    prefixes = ("files/f/bans/", "files/f/tokens/", "log/", "used/", "checkpoint/")
    for _ in range(150):
        puts = {f"{rng.choice(prefixes)}{rng.randrange(20)}": bytes(rng.choice((0, 300, 90_000))) for _ in range(3)}
        puts["files/f/ca/key.pem"] = b"key"
        deletes = set(rng.sample(sorted(expected), min(1, len(expected)))) - puts.keys()
        before, layout = layout, changed(layout, puts, deletes)
        expected = {key: value for key, value in (expected | puts).items() if key not in deletes}
        assert sorted((key, entry.value) for key, entry in layout.items()) == sorted(expected.items())
        assert all(layout.parts[name] == before.parts[name] for name in layout.parts.keys() & before.parts.keys())
        assert "files/f/ca/key.pem" in layout.head
    assert len(layout.parts) > len(GROUPS)
    assert max(map(size_of, (layout.head, *layout.parts.values()))) < MIB


def test_many_small_changes_make_few_parts():
    layout = Layout()
    for number in range(500):
        layout = changed(layout, {f"log/{number}": bytes(2000)})
    assert len(layout.parts) <= 4
    assert size_of(layout.head) < 40_000


def test_only_records_are_dropped_at_the_limit_and_the_oldest_first():
    layout, large = Layout(), bytes(400_000)
    for number in range(40):
        layout = changed(layout, {f"used/{number}": large, f"files/f/bans/{number}": large})
    assert [number for number in range(40) if layout.get(f"used/{number}")] == list(range(8, 40))
    assert all(layout.get(f"files/f/bans/{number}") for number in range(40))
    assert {group_of_part(name).name for name in layout.parts} == {"access", "quotas"}


def test_every_name_of_a_file_can_be_stored():
    keys = ("a/b", "a_b", "a b", "index.json", "files/f/roots/größe.pem", "x" * 300, "x" * 301)
    content = Content({key: Entry(key.encode(), 3, "lease") for key in keys}, 7, ("part",), "id")
    assert all(re.fullmatch(r"[-._a-zA-Z0-9]{1,253}", field) for field in content.to_data())
    assert Content.of(content.to_data(), "") == content


@pytest.mark.parametrize("field", ["index.json", "now"])
def test_an_edited_secret_is_refused(field):
    data = Content({"now": Entry(b"1", 1)}).to_data()
    del data[field]
    with pytest.raises(ConfigError, match="restore it from a backup"):
        Content.of(data, "the Secret")


def test_a_change_writes_only_small_parts_of_its_own_group_again():
    before = changed(Layout(), {"files/f/bans/1": bytes(200_000), **{f"log/{each}": bytes(300_000) for each in "abc"}})
    after = changed(before, {"log/d": bytes(600_000)})
    assert (len(before.parts), len(after.parts), after.parts.keys() > before.parts.keys()) == (4, 5, True)


def test_an_empty_value_may_be_null_and_a_newer_format_is_refused(monkeypatch):
    content = Content({"a": Entry(b"", 1)})
    data = content.to_data() | {"a": None}
    assert Content.of(data, "") == content
    monkeypatch.setattr("meshd.control.replicas.kubernetes.layout.FORMAT", 0)
    with pytest.raises(ConfigError, match="newer release"):
        Content.of(data, "")
