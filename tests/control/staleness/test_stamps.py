from __future__ import annotations

import pytest

from meshd.config.documents.source import read_entries
from meshd.config.yaml.document import CLUSTER_PREFIX
from meshd.config.yaml.loader import Loader
from meshd.control.staleness.stamps import (
    MAX_VERSIONS,
    SeenVersions,
    Stamp,
    StoreVersion,
    hash_version,
    read_stamps,
    write_stamps,
)

SECRET = "{apiVersion: v1, kind: Secret, metadata: {name: %s}, stringData: {entries: %s}}"


def seen(*versions):
    result = SeenVersions()
    for version, time in versions:
        result.add(version, time)
    return result


@pytest.mark.parametrize(
    ("stamp", "is_covered"),
    [
        pytest.param(Stamp("b", 99_000), True, id="the present version"),
        pytest.param(Stamp("a", 10_000), True, id="an earlier version"),
        pytest.param(Stamp("a", 30_000), False, id="a later rollback"),
        pytest.param(Stamp("c", 0), False, id="an unknown version"),
    ],
)
def test_a_copy_covers_only_its_own_past(stamp, is_covered):
    assert seen(("a", 10), ("b", 20), ("b", 40)).covers(stamp) == is_covered


def test_the_order_survives_a_clock_that_is_set_back():
    assert seen(("a", 10), ("b", 5)).covers(Stamp("a", 10_000))


def test_the_oldest_versions_are_forgotten():
    versions = seen(*((str(number), number) for number in range(MAX_VERSIONS + 2)))
    assert [versions.covers(Stamp(each, 0)) for each in "01"] == [False, True]


def test_only_two_valid_stamps_are_read():
    stamps = Stamp(hash_version(1), 5), Stamp(hash_version(2), 6)
    assert read_stamps(write_stamps(stamps)) == stamps
    assert not any(map(read_stamps, (b"", b"\xff.1 x.2", write_stamps(stamps[:1]), write_stamps(stamps * 2))))


def version_after(*changes):
    version = StoreVersion()
    for line, (name, value) in enumerate(changes):
        (entry,) = read_entries(Loader(), "\n" * line + SECRET % (name, value), f"{line}.yaml")
        version.update({entry.key: [entry.document] if value else []})
    return version.value


def test_the_version_of_a_store_depends_only_on_its_content():
    expected = version_after("ax", "bz")
    assert version_after("bq", "cq", "ax", "ax", "bz", ("c", None)) == expected
    assert expected not in (version_after("ax"), version_after("az", "bx"))


def test_a_version_keeps_its_first_time():
    seen = SeenVersions()
    assert not seen.covers(Stamp("a", 0))
    for now in (1, 2):
        seen.add("a", now)
    assert seen.current == Stamp("a", 1000)


def test_the_endpoints_of_a_cluster_are_no_part_of_the_version():
    (entry,) = read_entries(Loader(), "{apiVersion: v1, kind: Endpoints, metadata: {name: a}}", f"{CLUSTER_PREFIX}a")
    version = StoreVersion()
    version.update({entry.key: [entry.document]})
    assert version.value == StoreVersion().value
