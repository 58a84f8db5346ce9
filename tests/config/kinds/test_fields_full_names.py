"""The dot at the end of a name says that it is complete, and nothing else."""

from __future__ import annotations

import pytest

from meshd.config.kinds.fields import full_name, full_names
from meshd.protocol.snapshot.matching import without_root


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ("api.example.com.", "api.example.com"),
        ("*.example.com.", "*.example.com"),
        ("default/api.example.com.", "default/api.example.com"),
        ("api.example.com", "api.example.com"),
        *[(each, each) for each in ("", ".", "a..", "*.", "ns/.", "*")],
    ],
)
def test_in_documents(written: str, meant: str) -> None:
    assert full_name(written) == meant
    assert full_names((written, "b")) == (meant, "b")


def test_both_forms_are_one_host() -> None:
    assert full_names(("b", "a.", "a", "b.")) == ("b", "a")
    assert full_names(("a", "a")) == ("a", "a"), "a mistake is told, not mended"


@pytest.mark.parametrize(
    ("sent", "meant"),
    [
        (b"api.example.com.", b"api.example.com"),
        (b"Api.example.com.:8080", b"Api.example.com:8080"),
        *[(each, each) for each in (b"a", b"a:80", b"[::1]:80", b"[::1]", b"10.0.0.1:80", b"", b".", b".:80")],
    ],
)
def test_in_requests(sent: bytes, meant: bytes) -> None:
    assert without_root(sent) == meant
