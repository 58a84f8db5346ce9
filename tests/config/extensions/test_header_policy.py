"""Validation of HeaderPolicies."""

from __future__ import annotations

import pytest

from tests.support.builders.documents import problem_lines
from tests.support.builders.resources import document


def of(rule: str) -> list[str]:
    return problem_lines(document("HeaderPolicy", f"{{rules: [{{{rule}}}]}}"))


@pytest.mark.parametrize(
    "rule",
    [
        "compression: {}",
        "errorPage: {html: <h1>Sorry</h1>}",
        "errorPage: {html: <h1>Sorry</h1>, statuses: [404, 503]}",
        "compression: {algorithms: [gzip, zstd], contentTypes: [application/wasm, text/*], minLength: 0}",
    ],
)
def test_good_rules(rule: str) -> None:
    assert of(rule) == []


@pytest.mark.parametrize(
    ("rule", "message"),
    [
        ("match: [{uri: {prefix: /}}]", "set headers, rewrite, redirect, compression or errorPage"),
        ("compression: {algorithms: [br]}", "it must be one of gzip, zstd"),
        ("compression: {algorithms: [gzip, gzip]}", "gzip appears twice"),
        ("compression: {contentTypes: ['*/*']}", "is not a content type such as"),
        ("compression: {contentTypes: [text/html; charset=utf-8]}", "is not a content type such as"),
        ("compression: {contentTypes: [application/grpc+proto]}", "proxies do not compress gRPC"),
        ("errorPage: {}", 'the field "html" is missing'),
        ("errorPage: {html: ' '}", "the page is empty"),
        (f"errorPage: {{html: {'a' * 40_000}}}", "the page has 40000 bytes, and the maximum is 32768"),
        ("errorPage: {html: a, statuses: []}", "the list is empty"),
        ("errorPage: {html: a, statuses: [503, 200]}", "200 is not an error status"),
    ],
)
def test_bad_rules(rule: str, message: str) -> None:
    found = of(rule)
    assert len(found) == 1
    assert message in found[0]
