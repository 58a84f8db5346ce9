"""How a command ends that failed inside of tasks within tasks."""

from __future__ import annotations

import errno
import os
import subprocess
import sys

import pytest

from meshd.cli.main import exit_for_exception, normalize_arguments, remove_service_links
from meshd.errors import ConfigError, DirectoryError, StartError


def nested(*errors: BaseException) -> BaseException:
    """As nurseries hand errors on."""
    return BaseExceptionGroup("tasks", [BaseExceptionGroup("tasks", errors)])


@pytest.mark.slow
def test_a_program_that_is_still_writing_has_not_failed() -> None:
    """``meshd ... | head -1``, with more to say than a pipe holds."""
    code = "import meshd.cli.version as v; v.version = lambda: [print('x' * 99) for _ in range(9999)]; import meshd.cli.main as m; m.main()"
    with subprocess.Popen(
        [sys.executable, "-c", code, "version"], stdout=subprocess.PIPE, stderr=subprocess.PIPE
    ) as run:
        assert run.stdout is not None
        run.stdout.readline()
        run.stdout.close()
        assert run.stderr is not None
        assert (run.stderr.read(), run.wait()) == (b"", 0)


@pytest.mark.parametrize(
    ("errors", "code"),
    [
        ((KeyboardInterrupt(), KeyboardInterrupt()), 130),
        ((ConfigError("no"),), 65),
        ((DirectoryError("no"),), 78),
        ((StartError("no", exit_code=69),), 69),
    ],
)
def test_one_cause_counts_however_deep_it_is(errors: tuple[BaseException, ...], code: int) -> None:
    with pytest.raises(SystemExit) as ended:
        exit_for_exception(nested(*errors))
    assert ended.value.code == code


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("ps reviews", "proxy-status reviews"),
        ("-o json ps", "proxy-status -o json"),
        ("-n shop get vs", "get vs -n shop"),
        ("--state /x token create --node a", "token create --node a --state /x"),
        ("--version", "--version"),
        ("-x y", "-x y"),
        ("get ps", "get ps"),
        ("", ""),
    ],
)
def test_commands_as_people_type_them(typed: str, meant: str) -> None:
    assert normalize_arguments(typed.split()) == meant.split()


def test_the_address_of_a_service_is_no_flag(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MESHD_GATEWAY_PORT", "tcp://10.96.0.7:80")
    monkeypatch.setenv("MESHD_SIDECAR_PORT", "80=:8080")
    remove_service_links()
    assert "MESHD_GATEWAY_PORT" not in os.environ
    assert os.environ["MESHD_SIDECAR_PORT"] == "80=:8080"


def test_a_bug_is_raised_whole() -> None:
    error = nested(KeyboardInterrupt(), ValueError("a bug"))
    with pytest.raises(BaseExceptionGroup) as raised:
        exit_for_exception(error)
    assert raised.value is error


@pytest.mark.parametrize(
    ("error", "message"),
    [
        (PermissionError(errno.EACCES, "Permission denied", "/x/key.pem"), "/x/key.pem: permission denied"),
        (
            OSError(errno.ENOSPC, "No space left on device", "/x/log"),
            "/x/log: no space left on device; free some space",
        ),
        (OSError(errno.EROFS, "Read-only file system", "/x/log"), "/x/log: read-only file system"),
    ],
)
def test_a_file_that_cannot_be_used_is_no_bug(error: OSError, message: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        exit_for_exception(nested(error))
    assert ended.value.code == 78
    assert message in capsys.readouterr().err
