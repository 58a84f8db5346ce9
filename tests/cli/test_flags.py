"""The command line: every flag has its variable, and every mistake one clear answer."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import typer

from meshd.cli.commands import ALIASES, COMMANDS, build_application
from meshd.cli.options import parsers
from meshd.net.address import Address
from tests.support.system.commands import invoke
from tests.support.system.programs import needs_linux, run_command

app = build_application()

HEAVY = ["meshd.config.kinds.registry", "meshd.config.compiler", "meshd.analysis.analyzers"]


def commands(command: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], Any]]:
    for name, child in getattr(command, "commands", {}).items():
        yield from commands(child, (*path, name))
    if not hasattr(command, "commands"):
        yield path, command


ALL = list(commands(typer.main.get_command(app)))


@pytest.mark.parametrize(("path", "command"), ALL, ids=[" ".join(path) for path, _ in ALL])
def test_every_flag_has_its_variable_and_help(path: tuple[str, ...], command: Any) -> None:
    assert command.help
    context = command.make_context(path[-1], [], resilient_parsing=True, auto_envvar_prefix="_".join(["MESHD", *path]))
    prefix = context.auto_envvar_prefix.upper().replace("-", "_")
    for option in command.params:
        assert option.help, f"{option.name} says nothing"
        if option.param_type_name == "option":
            flag = max(option.opts, key=len).lstrip("-").replace("-", "_").upper()
            # A flag whose name is a word of Python's names its variable itself.
            assert (option.envvar or f"{prefix}_{option.name.upper()}") == f"{prefix}_{flag}"


@pytest.mark.slow
def test_a_variable_is_a_flag(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MESHD_SIDECAR_ADMIN", "nonsense:x")
    result = invoke("sidecar", "--upstream", ":1")
    assert result.exit_code == 2
    assert "'nonsense:x' is not an address" in result.output


def test_limits_of_the_variable_and_of_flags_work_together(monkeypatch: pytest.MonkeyPatch) -> None:
    """In Kubernetes, the flags of each gateway already contain a limit."""
    [gateway] = [command for path, command in ALL if path == ("gateway",)]
    monkeypatch.setenv("MESHD_GATEWAY_LIMIT", "max-head=96k drain-grace=1s")

    def limits(*arguments: str) -> list[tuple[str, float]]:
        context = gateway.make_context("gateway", list(arguments), auto_envvar_prefix="MESHD_GATEWAY")
        return [(each.name, each.value) for each in context.params["limit"]]

    variable = [("max_head", 96 * 1024), ("drain_grace", 1)]
    assert limits() == variable
    # The last value of a limit has priority.
    assert limits("--limit", "drain-grace=5s") == [*variable, ("drain_grace", 5)]


@pytest.mark.fast_sample(14)
@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["sidcar"], "Did you mean 'sidecar'?"),
        (["sidecar", "--upsteam", ":1"], "--upstream"),
        (["sidecar"], "the address of the application, --upstream"),
        (["sidecar", "--upstream", ":1", "--tunnel", "--plain"], "needs a control plane"),
        (["sidecar", "--upstream", ":1", "--tunnel", "--workers", "2"], "needs a single process"),
        (["gateway", "--tunnels", "15009", "--publish", "a.test=:1"], "needs a control plane"),
        (["gateway", "--tunnels", "0.0.0.0:15009"], "HOST is the public name"),
        (["sidecar", "--upstream", ":0"], "the port of an application cannot be 0"),
        (["sidecar", "--upstream", "1.2.3.4"], "is not an address"),
        (["sidecar", "--upstream", "::1:80"], "put IPv6 in brackets"),
        (["sidecar", "--upstream", "http://127.0.0.1:8081/"], "use only '127.0.0.1:8081'"),
        (["sidecar", "--upstream", ":1", "--advertise", ":80"], "is not an address"),
        (["sidecar", "--upstream", ":1", "--protocol", "udp"], "http, http2, grpc"),
        (
            ["sidecar", "--upstream", ":1", "--protocol", "grpc", "--config", "x"],
            "the name of the Service's port defines the protocol",
        ),
        (["sidecar", "--upstream", ":1", "--long-polls", "poll"], "'poll' does not begin with /"),
        (["sidecar", "--service", "web", "--long-polls", "/poll"], "needs --upstream and a control plane"),
        (["sidecar", "--upstream", ":1", "--long-polls", "/poll", "--config", "x"], "and a control plane"),
        (["sidecar", "--upstream", ":1", "--bind", "reviews=:1"], "expected SERVICE:PORT=ADDR"),
        (["sidecar", "--upstream", ":1", "--bind", "db:1=:2", "--bind", "DB:1=:3"], "db:1 is given twice"),
        (["sidecar", "--upstream", ":1", "--label", "x"], "expected KEY=VALUE"),
        (["sidecar", "--upstream", ":1", "--log-level", "loud"], "debug, info, warning, error"),
        (["sidecar", "--upstream", ":1", "--token", "t"], "need --control URL"),
        (["sidecar", "--upstream", ":1", "--control", "http://x"], "expected https://HOST:PORT"),
        (["sidecar", "--upstream", ":1", "--control", "x", "--ca-hash", "abc"], "64 hexadecimal digits"),
        (["sidecar", "--upstream", ":1", "--control", "x", "--token-file", "/nonexistent/t"], "No such file"),
        (["sidecar", "--upstream", ":1", "--control", "x", "--config", "y"], "--control or --config, not both"),
        (["sidecar", "--upstream", ":1", "--drain-timeout", "soon"], "is not a duration"),
        (["gateway", "--port", "0=:1"], "expected PORT=ADDR"),
        (["gateway", "--port", "80"], "expected PORT=ADDR"),
        (["control"], "--store"),
        (["control", "--store", "x", "--certificate-ttl", "0"], "at least 1 second"),
        (["control", "--store", "x", "--registry", "zookeeper://y"], "is not a registry"),
        (["token", "create"], "--service-account"),
        (["token", "create", "--service-account", "a", "--node", "b"], "--node for a machine's agent"),
        pytest.param(
            ["agent", "--control", "x", "--token", "t", "--certificate", "y"],
            "give --token or --certificate",
            marks=needs_linux,
        ),
        pytest.param(["agent", "--certificate", "y"], "--certificate and --key together", marks=needs_linux),
        (["login", "x", "--ca-hash", "sha256:ab"], "64 hexadecimal digits"),
        (["login", "x", "--trust-bundle", "/nonexistent/b"], "No such file"),
        (["login", "x", "--ca-hash", f"sha256:{'0' * 64}", "--credential-file", "/nonexistent/c"], "No such file"),
        (["control", "--store", "x", "--node-kubernetes", "y"], "--node-kubernetes and --node-account together"),
        (["version", "--output", "xml"], "table, json, yaml"),
        (["demo", "--port", "1.1.1.1:x"], "is not an address"),
        (["capture", "install", "-n", "--inbound-ports", "http"], "'http' is not a port"),
        (["capture", "install", "-n", "--outbound-ports", "0"], "'0' is not a port"),
        (["capture", "install", "-n", "--proxy-uid", "a b"], "contains characters that a kernel rule cannot have"),
        (
            ["capture", "install", "-n", "--exclude-interfaces", "-j"],
            "contains characters that a kernel rule cannot have",
        ),
        (["capture", "install", "-n", "--inbound-mode", "nat"], "REDIRECT, TPROXY"),
        (["capture", "install", "-n", "-b", "80", "-d", "81"], "needs --inbound-ports '*'"),
        (["graph", "--since", "2h"], "keeps one hour"),
        (["graph", "-o", "svg"], "is not valid: expected table, json, yaml, dot, mermaid"),
        (["graph", "--console", ":1"], "No such option"),
        (["apply", "--filename", "a.yaml"], "No such option"),
        (["top", "--sort", "name"], "is not valid: expected rate, errors, time"),
        (["top", "--since", "0"], "keeps one hour"),
        (["tap", "--status", "good"], "expected a status such as 503, or a class such as 5xx"),
        (["tap", "--since", "soon"], "is not a duration"),
        (["tap", "-o", "xml"], "is not valid: expected table, json"),
        (["why", " "], "give the ID of a request"),
        (["quota", "default/plans", "--reset"], "it needs --consumer"),
        (["quota", "--consumer", "a"], "it needs the name of a quota"),
        (["quota", "--all"], "it needs the name of a quota"),
        (["quota", "default/plans", "--all", "--consumer", "a"], "no --consumer"),
    ],
)
def test_mistakes_are_explained(arguments: list[str], message: str) -> None:
    result = invoke(*arguments)
    assert result.exit_code == 2
    assert message in result.output
    assert "Traceback" not in result.output


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("10.77.0.1", Address("10.77.0.1", 0)),
        ("10.77.0.1:80", Address("10.77.0.1", 80)),
        ("::1", Address("::1", 0)),
        ("[::1]:80", Address("::1", 80)),
        ("host", Address("host", 0)),
    ],
)
def test_where_others_reach_a_sidecar_needs_no_port(text: str, found: Address) -> None:
    assert parsers.remote_address(text) == found


@pytest.mark.slow
def test_help_is_quick_and_plain() -> None:
    code = "import sys; sys.argv = ['meshd', 'sidecar', '--help']\nfrom meshd.cli.main import main\n"
    check = "import atexit\natexit.register(lambda: print(sorted({'rich', 'yaml', 'trio', 'cryptography'} & set(sys.modules))))\n"
    result = subprocess.run([sys.executable, "-c", check + code + "main()"], capture_output=True, text=True, check=True)
    assert result.stdout.splitlines()[-1] == "[]"
    assert "\x1b" not in result.stdout


@pytest.mark.parametrize(
    ("text", "expected"),
    [("5", 5.0), ("0.5s", 0.5), ("250ms", 0.25), ("10m", 600.0), ("24h", 86400.0), ("1d", 86400.0), ("2w", 1209600.0)],
)
def test_durations(text: str, expected: float) -> None:
    assert parsers.seconds(text) == pytest.approx(expected)


@pytest.mark.parametrize("text", ["", "s", "-1", "nan", "1e9d", "5 s m", "1y", "inf"])
def test_what_is_no_duration(text: str) -> None:
    with pytest.raises(typer.BadParameter):
        parsers.seconds(text)


@pytest.mark.parametrize(
    ("text", "url"),
    [
        ("mesh", "https://mesh:15012"),
        ("https://mesh", "https://mesh:15012"),
        ("https://10.0.0.1:1/", "https://10.0.0.1:1"),
        ("[::1]:9", "https://[::1]:9"),
    ],
)
def test_control_urls(text: str, url: str) -> None:
    assert parsers.control_url(text) == url


def test_a_secret_from_a_file(tmp_path: Path) -> None:
    file = tmp_path / "token"
    file.write_text("secret\n")
    assert parsers.secret("", file, "token") == "secret"
    with pytest.raises(typer.BadParameter, match="not both"):
        parsers.secret("x", file, "token")


@pytest.mark.parametrize("command", ["apply", "diff"])
def test_files_need_no_flag(command: str) -> None:
    for arguments in (["/nonexistent/a.yaml"], ["-f", "/nonexistent/a.yaml"]):
        assert "/nonexistent/a.yaml: cannot be read" in str(invoke(command, *arguments).exception)


def test_what_follows_an_application_is_its_own() -> None:
    """As with ``env`` and ``nohup``, with two dashes before it or without."""
    for dashes in ([], ["--"]):
        result = invoke("run", "--service", "nightly", *dashes, "no-such-program", "-s", "--upstream")
        assert str(result.exception) == "no-such-program: command not found"
    result = invoke("run", "--service", "nightly", "curl -s http://hello/")
    assert "remove the quotes" in str(result.exception)


def test_commands_have_istioctls_short_names() -> None:
    assert set(ALIASES.values()) <= set(COMMANDS)
    assert not set(ALIASES) & set(COMMANDS)


@pytest.mark.slow
def test_errors_are_one_line_and_have_their_code(tmp_path: Path) -> None:
    result = run_command([sys.executable, "-m", "meshd", "token", "list", "--state", str(tmp_path)])
    assert result.returncode == 78
    assert result.stdout == ""
    assert result.stderr == f"meshd: {tmp_path} is not the state directory of a control plane: check the path\n"


@pytest.mark.slow
@pytest.mark.parametrize("module", ["explain.requests", "explain.remote", "check.mesh"])
def test_who_asks_a_control_plane_loads_no_compiler(module: str) -> None:
    """It takes a second that nobody has who wants to know what is wrong."""
    code = f"import sys, meshd.cli.{module}; print([each for each in {HEAVY} if each in sys.modules])"
    found = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert found.stdout == "[]\n"
