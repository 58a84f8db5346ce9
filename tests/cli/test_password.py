"""``meshd password``."""

from __future__ import annotations

import pytest
from typer.testing import CliRunner

from meshd.cli.commands import build_application
from meshd.htpasswd import entry_problem
from meshd.policy.passwords.verifier import verify


def run(text, *arguments):
    return CliRunner().invoke(build_application(["password"]), ["password", *arguments], input=text)


@pytest.mark.slow
def test_an_entry():
    entry = run("\ufeff pä:ß\r\n".encode(), "ann").stdout.strip()
    assert not entry_problem(entry)
    assert verify(" pä:ß".encode(), entry.removeprefix("ann:"))
    assert run("a", "--compose", "ann").stdout.startswith("ann:$$2b$$10$$")


@pytest.mark.parametrize(("user", "text"), [("a:b", "a"), ("a", ""), ("a", "a\nb"), ("a", "a" * 73)])
def test_invalid_input(user, text):
    assert run(text, user).exit_code == 2
