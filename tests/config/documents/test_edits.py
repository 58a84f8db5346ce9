"""An edited file gives the same entries as a new one, and only the edited documents are parsed."""

from __future__ import annotations

from random import Random

import pytest

from meshd.config.documents import edits
from meshd.config.documents.edits import ParsedText, parse_edited
from meshd.config.documents.source import Entry, read_entries
from tests.support.builders.documents import LOADER

ENTRY = "apiVersion: networking.istio.io/v1\nkind: WorkloadEntry\nmetadata:\n  name: {}\nspec:\n  address: 10.0.0.1\n"
SETTINGS = (
    "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: istio, namespace: istio-system}\ndata:\n  mesh: |\n    typo: 1\n"
)
TEXT = "---\n".join(ENTRY.format(name) for name in "abcd")
PIECES = (
    "---\n",
    "\n",
    "# a\n",
    "  weight: 2\n",
    "  typo: 1\n",
    "a: [\n",
    "{{ a }}: b\n",
    "\r\n",
    "#\u2028\n",
    "--- # a\n",
    "...\n",
)


def edited(before: ParsedText, text: str) -> ParsedText:
    return parse_edited(before, text.encode(), LOADER, "f.yaml", lambda entry: entry)


def addresses(entries: tuple[Entry, ...]) -> list[object]:
    return [each.document.origin_of("spec.address", value=True) for each in entries if each.document is not None]


@pytest.mark.slow
def test_random_edits_give_the_entries_of_the_whole_text(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(edits, "MAX_SHIFTED_ENTRIES", 0)
    random = Random(1)
    for _ in range(40):
        lines, content = TEXT.splitlines(keepends=True), edited(ParsedText(), TEXT)
        for _ in range(5):
            at = random.randrange(len(lines) + 1)
            new = random.choice((*PIECES, f"---\n{ENTRY.format('e')}", f"---\n{SETTINGS}---\n"))
            lines[at : at + random.choice((0, 0, 1, 7))] = [new]
            content, expected = edited(content, "".join(lines)), read_entries(LOADER, "".join(lines), "f.yaml")
            entries = content.with_present_lines().entries
            assert (entries, addresses(entries)) == (expected, addresses(expected))


def test_other_documents_keep_their_entries() -> None:
    before = edited(ParsedText(), TEXT)
    after = edited(before, TEXT.replace("name: b", "name: x"))
    assert [old is new for old, new in zip(before.entries, after.entries, strict=True)] == [True, False, True, True]


def test_line_numbers_wait_only_after_a_move(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(edits, "MAX_SHIFTED_ENTRIES", 1)
    before = edited(ParsedText(), TEXT)
    moved = edited(before, TEXT.replace("10.0.0.1\n", "10.0.0.2\n  weight: 2\n", 1))
    assert moved.has_old_lines
    assert moved.entries[3] is before.entries[3]
    assert not edited(moved, f"{SETTINGS}---\n{moved.text.decode()}").has_old_lines
