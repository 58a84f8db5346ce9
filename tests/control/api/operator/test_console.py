from __future__ import annotations

import re
from importlib import resources

import pytest

from meshd.control.api.operator.console import PREFIX, static_response
from meshd.net.http.headers import Headers

FILES = resources.files("meshd.control").joinpath("console")
MOST_BYTES = 200_000
"""Of all files together: a console is there before one has looked for it."""


def fetch(path: str, **headers: str) -> tuple[int, dict[bytes, bytes], bytes]:
    asked = Headers.of([(name.replace("_", "-").encode(), value.encode()) for name, value in headers.items()])
    answer = static_response(path, asked)
    assert answer is not None
    return answer.status, dict(answer.headers), answer.body


def test_the_page_runs_nothing_but_what_lies_beside_it() -> None:
    status, headers, body = fetch("/")
    assert (status, headers[b"content-type"]) == (200, b"text/html; charset=utf-8")
    policy = dict(each.split(" ", 1) for each in headers[b"content-security-policy"].decode().split("; "))
    assert policy["default-src"] == "'none'"
    assert policy["script-src"] == policy["style-src"] == policy["connect-src"] == "'self'"
    assert policy["frame-ancestors"] == "'none'"
    assert headers[b"x-content-type-options"] == b"nosniff"
    assert not re.search(rb"<script(?! type=\"module\" src=\"console/)|<style|\sstyle=|\son\w+=", body)


def test_everything_that_is_named_is_there() -> None:
    """Also what modules import later, when somebody opens another view."""
    named = re.findall(rb'(?:href|src)="(console/[^"]+)"', fetch("/")[2])
    assert named
    for path in named:
        assert fetch(f"/{path.decode()}")[0] == 200
    for file in FILES.iterdir():
        for module in re.findall(r'(?:from |import\()"\./([^"]+)"', file.read_text(encoding="utf-8")):
            assert fetch(PREFIX + module)[1][b"content-type"] == b"text/javascript; charset=utf-8"


def test_nothing_comes_from_elsewhere() -> None:
    for file in FILES.iterdir():
        loaded = re.findall(
            r"(?:src|href|from|import|url|fetch)\W{1,3}(?:https?:)?//.+", file.read_text(encoding="utf-8")
        )
        assert loaded == [], file.name


def test_it_is_small() -> None:
    assert sum(len(file.read_bytes()) for file in FILES.iterdir()) < MOST_BYTES


def test_what_a_browser_has_is_not_sent_again() -> None:
    _, headers, _ = fetch("/console/main.js")
    tag = headers[b"etag"].decode()
    status, again, body = fetch("/console/main.js", if_none_match=tag)
    assert (status, body, again[b"etag"]) == (304, b"", tag.encode())
    assert fetch("/console/main.js", if_none_match='"another"')[0] == 200


@pytest.mark.parametrize("path", ["/console/", "/index.html", ""])
def test_nothing_else_is_a_page(path: str) -> None:
    assert static_response(path, Headers()) is None


@pytest.mark.parametrize("name", ["../__init__.py", "../console/main.js"])
def test_a_path_cannot_leave_the_directory(name: str) -> None:
    assert FILES.joinpath(name).is_file()
    for path in (name, name.replace("..", "%2e%2e")):
        assert static_response(PREFIX + path, Headers()) is None
