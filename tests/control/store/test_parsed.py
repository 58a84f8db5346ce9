"""A question about one resource parses one document, and the same question again parses none."""

from __future__ import annotations

import json

import pytest

from meshd.config.documents.source import read_entries
from meshd.config.yaml import parser
from meshd.control.store.changes import resource_rows
from meshd.control.store.parsed import ENTRY_SIZE, ParsedTexts, SizedCache
from meshd.control.store.plan import StoreContent, StoreView, digest_of
from tests.support.builders.documents import LOADER
from tests.support.builders.resources import app_service, joined, resource

ROUTE = "hosts: [web], http: [{timeout: 1s, route: [{destination: {host: web}}]}]"
TEXT = joined(*(resource("VirtualService", name, f"{{{ROUTE}}}") for name in "abc"))


@pytest.fixture
def parsed(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    texts, read = [], parser._read_part
    monkeypatch.setattr(parser, "_read_part", lambda text, *rest: texts.append(text) or read(text, *rest))
    return texts


def view_of(known: str, present: str, cache: ParsedTexts) -> StoreView:
    """The store has last read ``known``."""
    content = StoreContent(read_entries(LOADER, known, "a.yaml"), {"a.yaml": digest_of(known.encode())})
    return StoreView(content, str, str, lambda _name: present.encode(), cache=cache)


def values_of(view: StoreView, name: str = "", **options: bool) -> list[dict]:
    documents = [entry.document for entry in view.content.entries if name in {"", entry.key.name}]
    return [json.loads(row.value) for row in resource_rows(documents, frozenset(), view, texts=True, **options)]


def test_only_the_requested_document_is_parsed_and_only_once(parsed: list[str]) -> None:
    cache = ParsedTexts()
    first, second = view_of(TEXT, TEXT, cache), view_of(TEXT, TEXT, cache)
    parsed.clear()
    [value] = values_of(first, "b")
    assert parsed
    assert all("name: b" in text for text in parsed)
    parsed.clear()
    assert values_of(second, "b") == [value]
    key = second.content.entries[1].key
    assert second.resource_in("a.yaml", key).origin == second.content.entries[1].document.origin
    assert parsed == []


def test_an_edit_shows_before_the_store_has_read_it() -> None:
    cache = ParsedTexts()
    values_of(view_of(TEXT, TEXT, cache))
    edited = "\n" * 9 + TEXT.replace("1s", "2s")
    assert [each["spec"]["http"][0]["timeout"] for each in values_of(view_of(TEXT, edited, cache))] == ["2s"] * 3


def test_a_viewer_does_not_get_the_secrets_that_an_editor_has_got() -> None:
    text, cache = resource("VirtualService", "a", "{" + ROUTE.replace("web}", "web}, headers: @") + "}"), ParsedTexts()
    text = text.replace("@", "{request: {set: {authorization: Bearer 0123456789abcdef}}}")
    assert "0123456789abcdef" in str(values_of(view_of(text, text, cache), for_editor=True))
    assert "0123456789abcdef" not in str(values_of(view_of(text, text, cache)))


def test_sites_need_only_the_routes_of_gateways_and_the_ports_of_services(parsed: list[str]) -> None:
    text = joined(
        TEXT,
        app_service("web", "{name: http, port: 80}"),
        resource("VirtualService", "site", f"{{gateways: [edge], {ROUTE}}}"),
    )
    view = view_of(text, text, ParsedTexts())
    parsed.clear()
    service, site = values_of(view, for_sites=True)
    assert ([*service["spec"]["ports"][0]], site["spec"]["gateways"]) == (["port"], ["edge"])
    assert all("name: site" in text for text in parsed)


def test_a_full_cache_loses_the_least_recently_used_values() -> None:
    cache, computed = SizedCache[str](2 * (ENTRY_SIZE + 1)), []
    for key in ("a", "b", "a", "c", "too large" * ENTRY_SIZE, "a", "c", "b"):
        cache.get(key, lambda key=key: computed.append(key[0]) or key, len)
    assert computed == ["a", "b", "c", "t", "b"]
