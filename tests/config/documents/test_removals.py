"""Which resources a reading of files removes or truncates."""

import attrs
import pytest

from meshd.config.documents.removals import Defect, find_defects, find_removals, find_truncated, is_policy, places_of
from meshd.config.documents.source import Entry, SourceSet, read_entries
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Key, Origin
from meshd.config.yaml.loader import Loader


def policy(name, lines=2):
    head = f"apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {{name: {name}}}\n"
    return head + "spec:\n  rules:\n" + "  - {} # apiVersion\n" * lines


def read(texts):
    entries = [each for file, text in texts.items() for each in read_entries(Loader(), text, file)]
    return entries, {file: ("", text.encode()) for file, text in texts.items()}


@pytest.mark.parametrize(
    ("group", "kind", "expected"),
    [
        ("meshd.dev", "Password", True),
        ("networking.istio.io", "Sidecar", True),
        ("meshd.dev", "Rollout", False),
        ("", "Service", False),
    ],
)
def test_which_kinds_can_restrict_traffic(group, kind, expected):
    assert is_policy(Key(group, kind, "default", "a")) == expected


@pytest.mark.parametrize(
    ("before", "after", "is_truncated"),
    [
        (policy("a"), policy("a", 1), True),
        (f"# v1\n{policy('a')}", f"# v2\n{policy('a', 1)}", True),
        ("---\n".join(map(policy, "xya")), "---\n".join([policy("x"), policy("z"), policy("a", 1)]), True),
        (f"{policy('a', 1)}---\n{policy('a')}", policy("a", 1), True),
        (f"{policy('a')}\n---\n{policy('x')}", policy("a"), False),
        (policy("a") + "  typo: 1\n", policy("a"), False),
    ],
    ids=["last line", "new comment", "third document", "last of two", "whole document", "repair"],
)
def test_a_resource_that_has_lost_its_last_lines(before, after, is_truncated):
    removed, old = read({"edited": policy("e"), "a": before})
    added, new = read({"new": policy("n"), "edited": policy("e", 3), "a": after})
    assert [file for _, file in find_truncated(removed, added, old, new)] == ["a"] * is_truncated


def test_moved_resources_hide_no_removal():
    old, _ = read({f"old{each}": policy(f"p{each}") for each in range(16)})
    new, _ = read({f"new{each}": policy(f"p{each}") for each in range(8)})
    assert find_removals({}, old, new, SourceSet("", new), defects=(), recent=frozenset()).removed == places_of(old[8:])


ERROR, WARNING = (Finding("MD0130", each, "", origin=Origin("a")) for each in (Level.ERROR, Level.WARNING))


@pytest.mark.parametrize(("finding", "defects"), [(ERROR, [Defect("a", "")]), (WARNING, [])])
def test_only_an_error_about_a_file_is_a_defect(finding, defects):
    assert find_defects((), SourceSet("", (), (finding,)), {}) == defects


@pytest.mark.parametrize(
    ("key", "findings", "uncertain", "is_defect"),
    [
        (None, (), ("a",), True),
        (None, (), (), False),
        (Key("", "Service", "default", "a"), (), ("a",), False),
        (None, (WARNING, ERROR), (), True),
        (None, (WARNING, attrs.evolve(WARNING, resource="AuthorizationPolicy default/a b")), (), True),
    ],
)
def test_which_unusable_documents_are_defects(key, findings, uncertain, is_defect):
    entry, sources = Entry(key, findings=findings, file="a"), SourceSet("", (), uncertain=uncertain)
    assert find_defects([entry], sources, {"a": ("", b"metadata")}) == [Defect("a", "")] * is_defect
