"""The program of a user gets the record as arguments."""

from __future__ import annotations

import os
import signal

import pytest
import trio

from meshd.certs.acme.dns import command
from meshd.certs.acme.dns.abc import TxtRecord
from meshd.certs.acme.problems import AcmeError

RECORD = TxtRecord("example.com", "_acme-challenge.example.com", "-a b;$(c)")


def provider(directory, script, credentials="user=me key=a-long-secret"):
    program = directory / "my hook"
    program.write_text(f"#!/bin/sh\ncd '{directory}'\n{script}\n")
    program.chmod(0o700)
    return command.Command(program, lambda: credentials, {"PATH": os.environ["PATH"]})


async def test_the_arguments_pass_no_shell(tmp_path):
    hook = provider(
        tmp_path, 'printf "%s|" "$@" "$ACME_DNS_ZONE" "$ACME_DNS_CREDENTIALS" >> calls; echo >> calls', "key"
    )
    await hook.add(RECORD)
    await hook.remove(RECORD)
    expected = [f"{action}|{RECORD.name}.|{RECORD.value}|example.com|key|" for action in ("present", "cleanup")]
    assert (tmp_path / "calls").read_text().splitlines() == expected


@pytest.mark.parametrize(
    ("script", "message"),
    [
        (
            "echo first; echo 'wrong key a-long-secret' >&2; exit 3",
            "present exited with code 3: wrong key [*]{3} ",
        ),
        ('echo "$ACME_DNS_CREDENTIALS"; exit 1', "code 1: [*]{3} "),
        ("head -c 300000 /dev/zero; printf '\\nlast\\033\\377'; exit 1", "code 1: last"),
    ],
)
async def test_an_error_has_the_last_line_without_credentials(tmp_path, script, message):
    with pytest.raises(AcmeError, match=message) as raised:
        await provider(tmp_path, script).add(RECORD)
    assert str(raised.value).isprintable()


@pytest.mark.parametrize("shown", ["pw12", "a+b/c=", "a%2Bb%2Fc%3D", "YStiL2M9", "of-lego", "Basic bWU6cHcxMg=="])
def test_no_form_of_a_secret_is_shown(shown):
    environment = {"ACME_DNS_CREDENTIALS": "me:pw12", "API_KEY": "a+b/c=", "CF_DNS_API_TOKEN": "of-lego", "A": "failed"}
    assert command.last_line(f"failed: {shown}", environment).replace("Basic ", "") == "failed: ***"


def test_without_credentials_nothing_is_hidden():
    assert command.last_line("failed", {"ACME_DNS_CREDENTIALS": ""}) == "failed"


async def test_a_cancelled_program_cannot_change_the_zone_later(tmp_path, monkeypatch):
    async def start_and_cancel(*args, **options):
        processes.append(await open_process(*args, **options))
        scope.cancel()
        return processes[0]

    processes, open_process = [], trio.lowlevel.open_process
    monkeypatch.setattr(trio.lowlevel, "open_process", start_and_cancel)
    monkeypatch.setattr(command, "KILL_TIMEOUT", 60)
    with trio.CancelScope() as scope:
        await provider(tmp_path, "exec sleep 30").add(RECORD)
    assert processes[0].returncode == -signal.SIGKILL


async def test_a_program_that_hangs_or_is_missing(tmp_path, monkeypatch):
    monkeypatch.setattr(command, "COMMAND_TIMEOUT", 0.05)
    hook = provider(tmp_path, "exec sleep 600")
    with pytest.raises(AcmeError, match="did not finish within"):
        await hook.add(RECORD)
    monkeypatch.undo()
    (tmp_path / "my hook").unlink()
    with pytest.raises(AcmeError, match="cannot be started"):
        await hook.add(RECORD)
