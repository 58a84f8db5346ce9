"""Real processes get the markers. No command, page, log, span or open file has one, also with Envoy and with workers."""

from __future__ import annotations

import http.client
import json
import re
import tarfile
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, ClassVar

import pytest
import typer.main

from meshd.cli.commands import COMMANDS, build_application
from tests.support.builders.secrets import PUBLIC_PATHS, REQUESTS, configuration, markers_in, open_files_with_markers
from tests.support.servers.envoy import envoy_path
from tests.support.system.http import Handler, ThreadedServer, get
from tests.support.system.programs import FREE_PORTS, ONLY_ADMIN, Program, finished, running, running_control, until

EXPLAIN = "GET http://shop.test:8080/partner?token=hushtyped --through istio-ingressgateway -H x-partner:hushvalues -v"
PAYMENTS = "pay.test --for web --bearer-file key.txt"
PROXY_PAGES = ("listeners", "routes", "clusters", "endpoints", "secrets", "all", "log", "stats", "hosts", "bootstrap")
ARGUMENTS = {
    "analyze": ["", "--envoy", "mesh.yaml", "invalid.yaml"],
    "external add": [f"{PAYMENTS} --dry-run", f"{PAYMENTS} --force --timeout 1"],
    "external list": [""],
    "apply": ["-f changed.yaml --force --dry-run", "-f invalid.yaml", "-f changed.yaml --force"],
    "backup": ["backup.tar"],
    "bug-report": [""],
    "cert list": [""],
    "check": [""],
    "convert": ["invalid.yaml"],
    "delete": ["-f changed.yaml --dry-run"],
    "describe": ["web", "istio-system/istio-ingressgateway", "web mesh.yaml"],
    "diff": ["-f mesh.yaml", "-f denying.yaml --traffic"],
    "explain": [EXPLAIN, f"{EXPLAIN} --file mesh.yaml"],
    # Editors get the texts with their secrets, except for those of a Secret.
    "get": ["all -A", "secret keys -o yaml", "all -A -o yaml --control CONSOLE"],
    "graph": [""],
    "history": ["", "VERSION", "PREVIOUS"],
    "propose policies": [""],
    "propose record": [""],
    "propose status": [""],
    "proxy-config": [f"{page} {proxy}" for page in PROXY_PAGES for proxy in ("web", "istio-ingressgateway")],
    "proxy-status": [""],
    "publish": ["", "-o json", "web http://other.test --dry-run"],
    "quota": ["--control CONSOLE"],
    "rollback": ["--dry-run --force", "--force"],
    "tap": ["--since 10m", "--since 10m --mesh"],
    "wait": [""],
    "why": ["REQUEST"],
    "external remove": ["pay.test --dry-run"],
}
"""The commands that show resources or requests. Those with ``--output`` also run with JSON."""
OTHER_COMMANDS = {
    "servers, whose logs are searched": "control, sidecar, gateway, run, agent, demo, up",
    "they show the output of `up`": "restart, logs, attach, down",
    "counts and names only": "top, propose sidecars, propose timeouts, propose outlier-detection, propose enforce, "
    "rollout deploy, rollout status, rollout start, rollout promote, rollout abort, rollout retry, unpublish, forget, "
    "accept-loss, reload, notify test, prometheus, restore, state load, state save, state mirror, token list, "
    "token revoke, operator list, operator remove, logout, ca show, ca rotate, cert show, cert verify, cert explain, "
    "cert ban, cert unban, cert banned, cert local-ca, cert retry",
    "their result is a secret or a configuration": "edit, password, token create, operator add, login, join, "
    "create-remote-secret, cert fetch, compose, inject, init, intercept",
    "they read nothing of a mesh": "test, eval, schema, completion, version, capture install, capture node, "
    "capture wait, capture remove",
}


def leaves(command: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[str, Any]]:
    for name, child in getattr(command, "commands", {}).items():
        yield from leaves(child, (*path, name))
    if not hasattr(command, "commands"):
        yield " ".join(path), command


def commands() -> dict[str, Any]:
    return dict(leaves(typer.main.get_command(build_application(list(COMMANDS)))))


@pytest.mark.slow
def test_each_command_is_searched_or_known_to_show_no_secret() -> None:
    assert set(commands()) == {*ARGUMENTS, *", ".join(OTHER_COMMANDS.values()).split(", ")}


@pytest.mark.slow
def test_no_error_about_a_flag_quotes_the_credentials_of_a_url(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """The flags are parsed, and no command runs."""
    root = typer.main.get_command(build_application(list(COMMANDS)))
    monkeypatch.chdir(tmp_path)
    errors = []
    for name, command in leaves(root):
        monkeypatch.setattr(command, "callback", None)
        for option in command.params:
            if option.param_type_name == "option" and not option.is_flag:
                url = "nothing://ann:hushuserinfo@localhost/?token=hushquery"
                try:
                    root.main([*name.split(), option.opts[0], url], "meshd", standalone_mode=False)
                except typer.BadParameter as error:
                    errors.append(f"{name} {option.opts[0]}: {error.format_message()}")
    assert len(errors) > 100
    assert not [error for error in errors if markers_in(error)]


class Backend(Handler):
    """The application, the collector of spans and the authorizer."""

    protocol_version = "HTTP/1.1"
    spans: ClassVar[list[bytes]] = []

    def do_GET(self) -> None:
        self.reply(200, b"{}")

    def do_POST(self) -> None:
        self.spans.append(self.read_body())
        self.reply(200, b"")


def send(address: str, target: str, headers: dict[str, str]) -> int:
    with closing(http.client.HTTPConnection(address, timeout=30)) as connection:
        connection.request("GET", target, headers={"host": "shop.test", **headers})
        return connection.getresponse().status


def admin_pages(proxy: Program) -> dict[str, str]:
    admin = proxy.wait_for(r"INFO ready .* admin=(\S+)")[1]
    paths = [*re.findall(r"GET +(\S+)", get(f"http://{admin}/help")), "/config_dump?include_eds=1"]
    return {f"{proxy.arguments[0]} {path}": get(f"http://{admin}{path}") for path in paths}


def command_outputs(home: Path, console: str, request_id: str, *, is_complete: bool) -> dict[str, str]:
    outputs, known = {}, commands()
    for name, variants in ARGUMENTS.items():
        if not is_complete and name not in ("bug-report", "proxy-config", "check", "tap", "why"):
            continue
        has_json = any(each.name == "output" for each in known[name].params) and name not in (
            "bug-report",
            "diff",
            "publish",
        )
        for variant in variants:
            line = f"{name} {variant}".replace("CONSOLE", console).replace("REQUEST", request_id)
            if name == "history" and variant:
                newest, previous, *_ = dict.fromkeys(re.findall(r"\b[0-9a-f]{12}\b", outputs["history"]))
                line = line.replace("VERSION", newest).replace("PREVIOUS", previous)
            for words in (line.split(), *[[*line.split(), "-o", "json"]] * (has_json and "-o" not in line.split())):
                _, text = finished(home, *words, forked=True)
                assert "Traceback" not in text, (words, text)
                assert "Usage:" not in text, (words, text)
                outputs[" ".join(words)] = text
    return outputs


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["meshd", "envoy", pytest.param("workers", marks=pytest.mark.long)])
def test_no_output_of_real_processes_has_a_secret(tmp_path: Path, mode: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SHOP_TOKEN", "hushvariable")
    flags = ["--envoy", envoy_path()] if mode == "envoy" else ["--workers", "2"] * (mode == "workers")
    Backend.spans.clear()
    with ExitStack() as stack:
        port = stack.enter_context(ThreadedServer(Backend)).server_port
        text = configuration(collector=port, logs=tmp_path)
        inputs = {
            "mesh.yaml": text,
            "key.txt": "hushpayments",
            "changed.yaml": text.replace("hushset", "hushnew").replace("hushvalues", "hushother"),
            "denying.yaml": text.replace("hushvalues", "hushother").replace("[/partner]", "[/open]", 1),
            "invalid.yaml": re.sub(r"(entries|values|users): \[([^,\]]*)[^\]]*\]", r"\1: \2", text),
        }
        for name, content in inputs.items():
            (tmp_path / name).touch(0o600)
            (tmp_path / name).write_text(content)
        control = stack.enter_context(running_control(tmp_path))
        console = control.wait_for(r"console=(http://[^/\s]+)")[1]
        # Proxies that run already would learn the headers of the others' policies only after half a minute.
        code, applied = finished(tmp_path, "apply", "-f", "mesh.yaml", "--force")
        assert code == 0, applied
        service = ("--service", "web", "--upstream", f":{port}", *FREE_PORTS)
        sidecar = stack.enter_context(running(tmp_path, "sidecar", *service, *ONLY_ADMIN, *flags, forked=True))
        sidecar.wait_for("INFO ready")
        listener = ("--port", "8080=127.0.0.1:0")
        gateway = stack.enter_context(running(tmp_path, "gateway", *listener, *ONLY_ADMIN, *flags, forked=True))
        address = gateway.wait_for(r"0\.0\.0\.0_8080=(127\.0\.0\.1:\d+)")[1]
        until(lambda: send(address, "/admin", {}) == 401)
        assert {send(address, target, headers) for target, headers in REQUESTS} >= {200, 301, 401, 403}

        logs = [tmp_path / "text.log", tmp_path / "json.log", gateway.output, sidecar.output]
        until(lambda: all(b"/last?page=2" in log.read_bytes() for log in logs), ignoring=OSError)
        until(lambda: b"".join(Backend.spans).count(b"shop.test/last?page=2") >= 2)
        request_id = re.search(r'/partner\?.*"([0-9a-f-]{36})"', gateway.text)[1]
        outputs = {"apply": applied, **admin_pages(gateway), **admin_pages(sidecar)}
        outputs |= command_outputs(tmp_path, console, request_id, is_complete=mode == "meshd")
        outputs |= {str(log): log.read_text() for log in (*logs, control.output)}
        outputs["spans"] = b"".join(Backend.spans).decode("latin-1")
        outputs["audit log"] = (tmp_path / "state/audit.log").read_text()
    with tarfile.open(next(tmp_path.glob("*.tar.gz"))) as report:
        outputs |= {each.name: report.extractfile(each).read().decode() for each in report if each.isfile()}
    leaks = {name: sorted(markers) for name, text in outputs.items() if (markers := markers_in(text))}
    assert not leaks, json.dumps(leaks)
    assert not [(str(log), path) for log in logs for path in PUBLIC_PATHS if path not in outputs[str(log)]]
    assert not open_files_with_markers(tmp_path)
    if mode == "meshd":
        assert "/reset/MQ/{*}/" in outputs["propose policies"], outputs["propose policies"]
        assert any(name.startswith("history ") and "EgressPolicy" in text for name, text in outputs.items())
        assert "hushset" in "".join(path.read_text() for path in (tmp_path / "store").rglob("*.yaml"))
        with tarfile.open(tmp_path / "backup.tar") as backup:
            assert any(b"hushentries" in backup.extractfile(each).read() for each in backup if each.isfile())
