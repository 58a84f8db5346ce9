"""Validation of WorkloadIdentities."""

from __future__ import annotations

import pytest

from tests.support.builders.documents import problem_lines
from tests.support.builders.resources import document as text

GOOD = "serviceAccount: payments, nodes: [web-1], selectors: {users: [payments]}"


def of(spec: str) -> list[str]:
    return problem_lines(text("WorkloadIdentity", f"{{{spec}}}"))


@pytest.mark.parametrize(
    "spec",
    [
        GOOD,
        "serviceAccount: payments, nodes: ['*'], selectors: {uids: [0, 1000]}, hint: internal",
        GOOD + ", dnsNames: [payments.example.com, '*.shop.svc']",
        "serviceAccount: a, nodes: ['web-*', '*.example.com', x.example.com], selectors: {gids: [5], groups: [www-data]}",
        "serviceAccount: a, nodes: [x], selectors: {paths: [/usr/bin/a], systemdUnits: ['a@1.service', b.scope]}",
        f"serviceAccount: a, nodes: [x], selectors: {{sha256: [{'0a' * 32}]}}",
    ],
)
def test_good_ones(spec: str) -> None:
    assert of(spec) == []


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        (GOOD.replace("payments,", "'',", 1), "serviceAccount is missing"),
        (GOOD.replace("payments,", "a/b,", 1), "is not a valid service account name"),
        (GOOD.replace("[web-1]", "[]"), 'write ["*"] for all'),
        (GOOD.replace("web-1", "'w*b'"), '"w*b" is not the name of a machine'),
        (GOOD.replace("web-1", "'**'"), '"**" is not the name of a machine'),
        (GOOD.replace("web-1", "a/b"), '"a/b" is not the name of a machine'),
        ("serviceAccount: a, nodes: [x]", "without a selector every process would get this identity"),
        ("serviceAccount: a, nodes: [x], selectors: {users: []}", "without a selector every process would"),
        (GOOD.replace("users: [payments]", "user: [payments]"), 'did you mean "users"'),
        (GOOD.replace("[payments]", "['a b']"), "is not the name of a user or group"),
        (GOOD.replace("users: [payments]", "uids: [-1]"), "too small"),
        (
            GOOD.replace("users: [payments]", "paths: [bin/a]"),
            "is not the absolute path of an executable, such as /usr/bin/payments",
        ),
        (
            GOOD.replace("users: [payments]", "paths: [/usr/../a]"),
            "is not the absolute path of an executable, such as /usr/bin/payments",
        ),
        (GOOD.replace("users: [payments]", f"sha256: ['{'0A' * 32}']"), "in lower case"),
        (
            GOOD.replace("users: [payments]", "systemdUnits: [payments]"),
            "such as payments.service",
        ),
        (GOOD + ", dnsNames: ['*']", "the certificate would be valid for every host"),
        (GOOD + ", dnsNames: ['a b']", '"a b" is not a domain name'),
        (GOOD + ", hint: " + "a" * 257, "256 characters"),
        (GOOD.replace("[payments]", f"[{', '.join(['a'] * 65)}]"), "more than 64 values"),
    ],
)
def test_mistakes(spec: str, message: str) -> None:
    assert any(message in line for line in of(spec)), of(spec)


def test_nobody_else_is_the_control_plane() -> None:
    document = text("WorkloadIdentity", f"{{{GOOD.replace('payments,', 'control,', 1)}}}")
    assert problem_lines(document) == []
    (line,) = problem_lines(document.replace("name: x", "name: x, namespace: meshd-system"))
    assert "this is the identity of the control plane" in line
