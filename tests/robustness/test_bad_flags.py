"""Flags and environments that make no sense: one line that says which and how to mend it, and the right exit code."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.system.forked_commands import Forked
from tests.support.system.programs import environment

pytestmark = pytest.mark.slow

SIDECAR = (
    *("sidecar", "--upstream", ":1", "--inbound", "127.0.0.1:0", "--outbound", "127.0.0.1:0"),
    *("--admin", "off", "--health", "off", "--stats", "off"),
)
NOBODY = ("--control", "https://127.0.0.1:1")
TOKEN = ("--token", "meshd1.0123456789abcdef." + "x" * 43)
CONTROL = ("control", "--listen", "127.0.0.1:0", "--console", "off", "--store", "empty")

FLAGS: list[tuple[tuple[str, ...], int, str]] = [
    (("sidecar",), 2, "--upstream"),
    (("sidecar", "--upstream", "nonsense"), 2, "'nonsense' is not an address"),
    (("sidecar", "--upstream", ":99999"), 2, "':99999' is not an address"),
    (("sidecar", "--upstream", ":0"), 2, "cannot be 0"),
    (("sidecar", "--upstream", "[::1"), 2, "brackets"),
    ((*SIDECAR, "--drain-timeout", "soon"), 2, "'soon' is not a duration"),
    ((*SIDECAR, "--drain-timeout", "-1"), 2, "out of range for a duration"),
    ((*SIDECAR, "--drain-timeout", "nan"), 2, "out of range for a duration"),
    ((*SIDECAR, "--log-level", "loud"), 2, "expected debug, info, warning, error"),
    ((*SIDECAR, "--label", "x"), 2, "'x' is not a label"),
    ((*SIDECAR, "--bind", "x"), 2, "'x' is not valid: expected SERVICE:PORT=ADDR"),
    ((*SIDECAR, "--inbound", "no.such.host.invalid:1"), 78, "--inbound no.such.host.invalid:1"),
    ((*SIDECAR, "--access-log", "none/x"), 78, "cannot write the access log none/x"),
    ((*SIDECAR, "--access-log", "/"), 78, "cannot write the access log /"),
    ((*SIDECAR, "--control", "ftp://x"), 2, "'ftp://x' is not a control plane"),
    ((*SIDECAR, *TOKEN), 2, "need --control URL"),
    ((*SIDECAR, *NOBODY), 78, "no join token"),
    ((*SIDECAR, *NOBODY, "--token-file", "empty"), 2, "empty: Is a directory"),
    ((*SIDECAR, *NOBODY, "--token-file", "binary"), 2, "binary: the file is not valid UTF-16-LE text"),
    ((*SIDECAR, *NOBODY, "--token-file", "none"), 2, "none: No such file"),
    ((*SIDECAR, *NOBODY, *TOKEN, "--token-file", "text"), 2, "not both"),
    ((*SIDECAR, *NOBODY, "--trust-bundle", "none"), 2, "none: No such file"),
    ((*SIDECAR, *NOBODY, *TOKEN, "--trust-bundle", "text"), 78, "there is no certificate in it"),
    ((*SIDECAR, *NOBODY, "--ca-hash", "sha256:zz"), 2, "64 hexadecimal digits"),
    ((*SIDECAR, *NOBODY, *TOKEN, "--ca-hash", "sha256:" + "g" * 64), 78, "64 hexadecimal digits"),
    ((*SIDECAR, *NOBODY, "--service", "../../x"), 78, "'../../x'"),
    ((*SIDECAR, *NOBODY, *TOKEN, "--state", "text"), 78, "text: the directory cannot be used as a private directory"),
    ((*SIDECAR, *NOBODY, *TOKEN, "--state", "shared"), 78, "other users can access the directory"),
    (("gateway",), 78, "--config FILE_OR_DIR, --publish HOST=ADDR, --control URL"),
    (("gateway", "--config", "empty"), 65, "no configuration in empty"),
    (("gateway", "--config", "binary"), 65, "UTF-8"),
    (("gateway", "--config", "/dev/zero"), 65, "this is not a regular file"),
    (("gateway", "--port", "80", "--config", "text"), 2, "'80' is not valid: expected PORT=ADDR"),
    (("gateway", "--port", "80=x", "--config", "text"), 2, "'x' is not an address"),
    (("control",), 2, "--store"),
    ((*CONTROL, "--store", "text"), 78, "not a directory"),
    ((*CONTROL, "--state", "/proc/x"), 78, "/proc/x"),
    ((*CONTROL, "--state", "text"), 78, "text: the directory cannot be used as a private directory"),
    ((*CONTROL, "--state", "shared"), 78, "other users can access the directory"),
    ((*CONTROL, "--trust-domain", "BAD DOMAIN"), 2, "'BAD DOMAIN' is not a trust domain"),
    ((*CONTROL, "--trust-domain", "a/b"), 2, "'a/b' is not a trust domain"),
    ((*CONTROL, "--listen", "192.0.2.1:1"), 78, "--listen 192.0.2.1:1"),
    ((*CONTROL, "--certificate-ttl", "0"), 2, "--certificate-ttl"),
    (("token", "create"), 2, "--service-account"),
    (("token", "create", "--service-account", "a", "--state", "empty"), 78, "is not the state directory of a control"),
    (("nonsense",), 2, "No such command 'nonsense'"),
    (("gateway", "--nonsense"), 2, "No such option: --nonsense"),
]

ENVIRONMENTS = [
    ({"MESHD_SIDECAR_UPSTREAM": "junk"}, "'junk' is not an address"),
    ({"MESHD_SIDECAR_UPSTREAM": ":1", "MESHD_SIDECAR_LOG_LEVEL": "x"}, "'x' is not valid: expected"),
    ({"MESHD_SIDECAR_UPSTREAM": ":1", "MESHD_SIDECAR_LABEL": "a"}, "'a' is not a label"),
    ({"MESHD_SIDECAR_UPSTREAM": ":1", "MESHD_SIDECAR_DRAIN_TIMEOUT": "x"}, "'x' is not a duration"),
]


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Path:
    made = tmp_path_factory.mktemp("flags")
    (made / "empty").mkdir()
    (made / "shared").mkdir(mode=0o755)
    (made / "shared" / "of others").write_text("")
    (made / "binary").write_bytes(b"\xff\xfe\x00")
    (made / "text").write_text("hello\n")
    return made


def run(home: Path, *arguments: str, **variables: str) -> tuple[int, str]:
    with (home / "output").open("w+b") as output, (home / "errors").open("w+b") as errors:
        code = Forked(arguments, environment(home) | variables, home, output, errors).wait(60)
        assert (home / "output").read_bytes() == b"", "what went wrong is said on stderr"
        return code, (home / "errors").read_text()


@pytest.mark.parametrize(("arguments", "code", "message"), FLAGS, ids=[" ".join(each[0][-2:]) for each in FLAGS])
def test_flags(home: Path, arguments: tuple[str, ...], code: int, message: str) -> None:
    returned, text = run(home, *arguments)
    assert "Traceback" not in text
    assert returned == code, text
    assert message in text
    said = [line for line in text.splitlines() if line.startswith(("meshd: ", "Error: "))]
    assert len(said) == 1, text
    assert "x" * 43 not in text, "a token is not repeated"


def test_the_name_of_a_service_account(home: Path) -> None:
    state = ("--state", str(home / "with-a-ca"))
    # This start fails, but creates the state directory that tokens need.
    assert run(home, *CONTROL, *state, "--listen", "192.0.2.1:1")[0] == 78
    test_flags(home, ("token", "create", *state, "--service-account", "a b"), 65, "a b")


@pytest.mark.parametrize(("variables", "message"), ENVIRONMENTS)
def test_environments(home: Path, variables: dict[str, str], message: str) -> None:
    returned, text = run(home, "sidecar", **variables)
    assert returned == 2
    assert message in text
    assert "Traceback" not in text


def test_nothing_was_touched(home: Path) -> None:
    assert (home / "shared").stat().st_mode & 0o777 == 0o755
    assert (home / "text").read_text() == "hello\n"
    assert list((home / "empty").iterdir()) == []
