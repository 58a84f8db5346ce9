"""Real clients that follow scripts. Each runs all of them at the same time, and reports what it has seen."""

from __future__ import annotations

import http.client
import json
import re
import shutil
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path

import attrs
import pytest
import websockets.exceptions
import websockets.sync.client

from tests.interop.chains.scripts import CLIENT, PATTERN, Script, Seen, size_of
from tests.support.servers.web import find
from tests.support.system.browser import chromium
from tests.support.system.programs import output_of, run_command

HERE = Path(__file__).parent
TIMEOUT = 60.0
"""Seconds after which a call hangs."""
MIN_QUIT_DELAY = 0.3
"""Seconds in which most requests reach the server."""


@attrs.frozen
class Entrance:
    """The first server of a chain. It uses TLS for HTTP/2, because Java and browsers need this."""

    port: int
    http2: bool
    ca: Path

    @property
    def origin(self) -> str:
        return f"{'https' if self.http2 else 'http'}://localhost:{self.port}"


def _call_of(script: Script, entrance: Entrance) -> dict[str, object]:
    """The client's part of a script, for other languages."""
    quits = script.quitter == CLIENT
    return {
        "url": entrance.origin + script.path,
        "method": script.method,
        "is_websocket": script.kind == "websocket",
        "expects": script.expects,
        "upload": script.upload,
        "length": script.request_length,
        "ends_upload": script.ends_upload,
        "download_size": size_of(script.download),
        "quits_after_upload": quits and script.phase != "response",
        "quit_delay": _quit_delay(script),
        "quits_after": script.quits_after if quits and script.phase == "response" else 0,
        "timeout": TIMEOUT,
    }


def _quit_delay(script: Script) -> float:
    return MIN_QUIT_DELAY + script.delay("quit")


def _seen(*, size: int, is_intact: bool, interim: list[int] | None = None, **fields) -> Seen:
    return Seen(interim, body=PATTERN[:size] if is_intact else b"other bytes", **fields)


def _pieces(script: Script) -> Iterator[bytes]:
    offset = 0
    for delay, size in script.upload:
        time.sleep(delay)
        yield PATTERN[offset : offset + size]
        offset += size


def _read(receive: Callable[[], bytes], script: Script, seen: Seen) -> bool:
    """Read the body. Returns False if the client gives up."""
    while script.quitter != CLIENT or len(seen.body) < script.quits_after:
        if not (data := receive()):
            return True
        seen.body += data
    return False


def _in_threads(call: Callable[[Script, Entrance], Seen]):
    def call_all(scripts: Sequence[Script], entrance: Entrance) -> list[Seen]:
        with ThreadPoolExecutor(len(scripts)) as threads:
            return list(threads.map(lambda script: call(script, entrance), scripts))

    return call_all


def node(scripts: Sequence[Script], entrance: Entrance) -> list[Seen]:
    calls = json.dumps([_call_of(script, entrance) for script in scripts])
    command = [shutil.which("node") or pytest.skip("needs node"), "--experimental-websocket"]
    if run_command([*command, "--eval", "WebSocket"]).returncode:
        pytest.skip("needs Node.js 20.10 or later")
    command += [HERE / "client.js", calls]
    return [_seen(**each) for each in json.loads(output_of(command, env={"NODE_EXTRA_CA_CERTS": str(entrance.ca)}))]


def browser(scripts: Sequence[Script], entrance: Entrance) -> list[Seen]:
    with chromium() as running:
        page = running.new_page(ignore_https_errors=True)
        page.goto(entrance.origin)
        page.add_script_tag(path=HERE / "client.js")
        results = page.evaluate("callAll", [json.loads(json.dumps(_call_of(script, entrance))) for script in scripts])
    return [_seen(**each) for each in results]


def java(scripts: Sequence[Script], entrance: Entrance) -> list[Seen]:
    find("javac")
    calls = ["&".join(f"{name}={value}" for name, value in _call_of(script, entrance).items()) for script in scripts]
    command = [find("java"), "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", HERE / "Client.java", entrance.ca, *calls]
    return [_seen(**each) for each in json.loads(output_of(command))]


@_in_threads
def curl(script: Script, entrance: Entrance) -> Seen:
    command = [find("curl"), "-sSN", "--noproxy", "*", "--cacert", entrance.ca, "-m", str(TIMEOUT), "-D", "/dev/stderr"]
    if script.method == "POST":
        command += ["-XPOST", "-T-", f"-Hexpect:{' 100-continue' * script.expects}"]
        if script.has_request_length:
            command += [f"-Hcontent-length: {script.request_length}", "-Htransfer-encoding:"]
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen([*command, entrance.origin + script.path], bufsize=0, **pipes) as process:

        def upload() -> None:
            with suppress(BrokenPipeError):
                for piece in _pieces(script):
                    process.stdin.write(piece)
            if script.ends_upload:
                process.stdin.close()
            if script.quitter == CLIENT and script.phase != "response":
                time.sleep(_quit_delay(script))
                process.kill()

        seen, uploader = Seen(), threading.Thread(target=upload)
        uploader.start()
        if not _read(lambda: process.stdout.read(65536), script, seen):
            process.kill()
        text = process.stderr.read().decode()
        uploader.join()
    statuses = [int(each) for each in re.findall(r"^HTTP/\S+ (\d+)", text, re.MULTILINE)]
    seen.interim, seen.status = [each for each in statuses if each < 200], sum(each for each in statuses if each >= 200)
    seen.is_complete, seen.is_over = not process.returncode, "curl: (28)" not in text
    seen.error = text.partition("curl: ")[2]
    return seen


@_in_threads
def python(script: Script, entrance: Entrance) -> Seen:
    """``http.client`` reads the response only after it has sent everything."""
    seen = Seen(interim=None)
    try:
        (_use_websocket if script.kind == "websocket" else _use_http_client)(script, entrance, seen)
    except TimeoutError:
        return seen
    except (OSError, http.client.HTTPException, websockets.exceptions.WebSocketException) as error:
        seen.error = repr(error)
    seen.is_over = True
    return seen


def _use_http_client(script: Script, entrance: Entrance, seen: Seen) -> None:
    with closing(http.client.HTTPConnection("localhost", entrance.port, timeout=TIMEOUT)) as connection:
        headers = {"expect": "100-continue"} if script.expects else {}
        if script.method == "POST" and script.has_request_length:
            headers["content-length"] = str(script.request_length)
        connection.request(script.method, script.path, _pieces(script) if script.upload else None, headers)
        if script.quitter == CLIENT and script.phase != "response":
            time.sleep(_quit_delay(script))
            return
        with connection.getresponse() as response:
            seen.status = response.status
            seen.is_complete = _read(response.read1, script, seen) and not response.length


def _use_websocket(script: Script, entrance: Entrance, seen: Seen) -> None:
    url = f"ws://localhost:{entrance.port}{script.path}"
    with websockets.sync.client.connect(url, proxy=None, open_timeout=TIMEOUT, close_timeout=TIMEOUT) as websocket:
        seen.status = 101
        for piece in _pieces(script):
            websocket.send(piece)
        while script.quitter or len(seen.body) < size_of(script.download):
            seen.body += websocket.recv(TIMEOUT)
    seen.is_complete = websocket.close_code == 1000


CLIENTS = {"curl": curl, "node": node, "java": java, "python": python, "chromium": browser}
