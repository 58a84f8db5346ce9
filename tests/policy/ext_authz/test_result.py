"""The changes that the permission of an authorizer makes in a request."""

from __future__ import annotations

import pytest

from meshd.policy.ext_authz.result import AuthorizerHeaderEdit, Verdict, edit_request
from tests.support.builders.exchanges import exchange


@pytest.mark.parametrize(
    ("target", "verdict", "changed"),
    [
        (b"/a?&b", Verdict(), b"/a?&b"),
        (b"/a", Verdict(parameters=((b"user", b"ann"),)), b"/a?user=ann"),
        (b"/a?user=x=y&&b=?", Verdict(parameters=((b"user", b"ann"),)), b"/a?b=?&user=ann"),
        (b"/a?token=x", Verdict(dropped=(b"token",)), b"/a"),
        (b"/a?b", Verdict(parameters=((b"token", b"x"),), dropped=(b"token",)), b"/a?b"),
    ],
)
def test_parameters(target: bytes, verdict: Verdict, changed: bytes) -> None:
    head = exchange(target=target.decode()).request
    edit_request(head, verdict)
    assert head.target == changed


def test_the_message_format_stays_unchanged() -> None:
    head, names = exchange().request, (b":scheme", b"content-length", b"transfer-encoding", b"upgrade", b"x-user")
    names += (b"connection", b"proxy-connection", b"keep-alive", b"expect", b"te", b"trailer")
    edit_request(head, Verdict(request=tuple(AuthorizerHeaderEdit(name, b"1") for name in names)))
    assert list(head.headers.items()) == [(b"x-user", b"1")]


@pytest.mark.parametrize("field", ["request", "removed", "parameters", "dropped", "response"])
def test_each_change_of_the_request_can_select_another_route(field: str) -> None:
    assert Verdict(**{field: (b"a",)}).changes_request == (field != "response")


@pytest.mark.parametrize("name", [b"host", b":authority"])
def test_both_names_change_the_host(name: bytes) -> None:
    head = exchange().request
    edit_request(head, Verdict(request=(AuthorizerHeaderEdit(name, b"other"),)))
    assert head.authority == b"other"
