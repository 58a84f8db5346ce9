"""The commands work on macOS, or say that they need Linux. On Linux, they run in ``tests/support/macos``."""

import json
import os
import resource
import shutil
import signal
import socket
import struct
import subprocess
import sys
from contextlib import ExitStack

import pytest

from meshd.app.process.tree import ProcessTree
from meshd.net.open_files import MACOS_OPEN_MAX
from tests.support.system.http import application, call_hello, fetch
from tests.support.system.paths import EXAMPLES, ROOT
from tests.support.system.programs import (
    FREE_PORTS,
    NO_SERVERS,
    ONLY_ADMIN,
    PATIENCE,
    Program,
    answering,
    control_arguments,
    environment,
    gateway_port,
    outbound_address,
    run_command,
    until,
)

pytestmark = pytest.mark.slow

STORE = str(ROOT / "meshd/features/up/demo/store")
SIDECAR = ("sidecar", "--upstream", ":1", *FREE_PORTS, *NO_SERVERS)


class Mac:
    """A user's processes. None is a fork of the test, because only a new interpreter loads the simulation."""

    def __init__(self, home, stack):
        self.home, self._stack = home, stack

    def start(self, *arguments):
        program = Program(self.home, *arguments, python=("-X", "utf8"))
        self._stack.callback(self._stop, program)
        return program

    def _stop(self, program):
        # No kernel ends the children of a killed process.
        try:
            program.stop()
        finally:
            program.kill()
        assert "Traceback" not in program.text

    def run(self, *arguments, code=0):
        program = self.start(*arguments)
        assert program.wait() == code, program.text
        return program.text

    def python(self, *arguments, **options):
        done = run_command([sys.executable, *arguments], env=environment(self.home), timeout=PATIENCE, **options)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def gateway(self, address, *flags):
        (self.home / "gateway.yaml").write_text(answering(8080, "hello"))
        return self.start("gateway", "--config", "gateway.yaml", "--port", f"8080={address}", *NO_SERVERS, *flags)


@pytest.fixture
def mac(tmp_path, monkeypatch):
    """Its directories are too long for the address of a Unix socket, and TMPDIR is a symbolic link."""
    home = tmp_path / ("Application Support" * 4)
    (home / "private").mkdir(parents=True)
    (home / "T").symlink_to("private")
    monkeypatch.setenv("TMPDIR", f"{home}/T/")
    monkeypatch.setenv("PYTHONPATH", str(ROOT / "tests/support/macos"), prepend=os.pathsep)
    with ExitStack() as stack:
        yield Mac(home, stack)


def test_the_version_names_the_internals_that_need_linux(mac):
    """This also shows that the simulation is active: Python ignores an error in ``sitecustomize``."""
    internals = json.loads(mac.run("version", "-o", "json"))["internals"]
    assert internals["accept"]["reason"] == internals["clock"]["reason"] == "this system is not Linux"


@pytest.mark.long
def test_the_tour_of_the_demo_passes(mac):
    demo = mac.start("demo", "--check", "--port", "127.0.0.1:0")
    for step in ("the first page", "a sidecar is killed", "All steps passed"):
        demo.wait_for(step)
    assert demo.wait() == 0


@pytest.mark.long
def test_a_configuration_can_be_analyzed_explained_and_tested(mac):
    assert "IST0173" in mac.run("analyze", STORE, code=1)
    (mac.home / "gateway.yaml").write_text(answering(8080))
    request = ("GET", "http://example.com:8080/", "--through", "ingressgateway")
    assert "VirtualService default/answer" in mac.run("explain", *request, "-f", "gateway.yaml")
    assert "passed" in mac.run("test", str(EXAMPLES / "testing/request-routing.yaml"))
    tests = ("-m", "pytest", "-p", "no:cacheprovider", str(EXAMPLES / "testing/test_request_timeouts.py"))
    assert "passed" in mac.python(*tests, cwd=ROOT)


def test_connections_work_with_the_poller_and_the_options_of_macos(mac):
    tests = [f"tests/net/{name}.py" for name in ("http/h1/test_half_close", "test_handover", "test_network")]
    mac.python("-m", "pytest", "-p", "no:cacheprovider", "-m", "not slow", *tests, cwd=ROOT)


def test_a_local_mesh_serves_requests_and_can_be_inspected(mac):
    mac.start(*control_arguments(mac.home)).wait_for("INFO serving")
    with application(text="hello") as server:
        upstream = ("--upstream", f":{server.server_port}", "--service", "hello")
        # The sidecar listens at all addresses, as in the README.
        addresses = ("--inbound", ":0", "--outbound", "127.0.0.1:0", *ONLY_ADMIN)
        proxy = outbound_address(mac.start("sidecar", *upstream, *addresses))
        until(lambda: call_hello(proxy)[:2] == (200, "hello"))
        assert fetch("http://hello/", proxy=proxy, x_request_id="request-1").status == 200
        assert "200" in mac.run("why", "request-1")
        assert "hello" in mac.run("status")
        # Its exit code depends on the failed requests before the sidecar had its endpoint.
        mac.start("check").wait_for("1 local proxy, ready for traffic")

        script = (
            "import resource, urllib.request as u;"
            "print('got', u.urlopen('http://hello/').read(), resource.getrlimit(resource.RLIMIT_NOFILE)[0])"
        )
        output = mac.run("run", "--service", "client", *FREE_PORTS, *NO_SERVERS, "--", sys.executable, "-c", script)
        assert "got b'hello'" in output
        assert "got b'hello' 256" in output or sys.platform != "linux"


@pytest.mark.long
def test_a_gateway_survives_resets_reloads_and_hands_over(mac):
    old = mac.gateway("127.0.0.1:0")
    port = gateway_port(old)
    if sys.platform == "linux":
        soft, hard = resource.prlimit(old.process.pid, resource.RLIMIT_NOFILE)
        assert soft == min(MACOS_OPEN_MAX, hard)
    for _ in range(20):
        with socket.create_connection(("127.0.0.1", port)) as client:
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    assert "received SIGHUP" in mac.run("reload", str(old.process.pid), code=4)
    old.wait_for("reading the configuration again")

    mac.gateway(f"127.0.0.1:{port}", "--takeover").wait_for("took over")
    assert old.wait() == 0
    assert fetch(f"http://127.0.0.1:{port}/").text == "hello"


@pytest.mark.parametrize(("first", "second"), [("", "127.0.0.1"), ("127.0.0.1", "")])
@pytest.mark.sample(1)
def test_a_port_that_another_process_has_at_an_overlapping_address_is_in_use(mac, first, second):
    other = mac.gateway(f"{first}:0")
    port = other.wait_for(r"INFO ready .*0\.0\.0\.0_8080=\S*:(\d+)")[1]
    program = mac.start(*SIDECAR, "--inbound", f"{second}:{port}")
    assert program.wait_for("INFO ready|address already in use")[0] == "address already in use"
    assert program.wait() == 78


def test_a_closed_pipe_ends_a_command_quietly(mac):
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer, "wb") as pipe:
        command = [sys.executable, "-m", "meshd", "version", "--short"]
        done = subprocess.run(command, stdout=pipe, stderr=subprocess.PIPE, timeout=PATIENCE, check=False)
    assert (done.returncode, done.stderr) == (0, b"")


@pytest.mark.parametrize(
    "arguments",
    [
        ("agent",),
        ("agent", "--docker"),
        ("capture", "install"),
        ("capture", "remove"),
        ("capture", "node"),
        ("capture", "wait", "--node-capture", "[]"),
        ("sidecar", "--captured"),
        (*SIDECAR, "--workers", "2"),
        (*SIDECAR, "--envoy", sys.executable),
        (*SIDECAR, "--limit", "memory=100000000"),
    ],
    ids=lambda arguments: " ".join(each for each in arguments if each not in SIDECAR[1:] and "/" not in each),
)
@pytest.mark.sample(3)
def test_a_feature_of_linux_says_so(mac, arguments):
    error = mac.run(*arguments, code=78).splitlines()[-1]
    assert error.startswith("meshd: ")
    assert "Linux" in error


@pytest.mark.skipif(shutil.which("lsof") is None, reason="needs lsof (Debian package lsof)")
def test_up_finds_a_port_with_lsof_and_stops_its_processes(mac):
    (mac.home / "Procfile").write_text(f"web: {sys.executable} -m http.server $PORT --bind 127.0.0.1; echo\n")
    up = mac.start("up", "--port", "127.0.0.1:0")
    port = up.wait_for(r"web.localhost:(\d+)")[1]
    assert fetch(f"http://127.0.0.1:{port}/").status == 200
    assert "web is restarted" in mac.run("restart", "web")
    processes = ProcessTree([up.process.pid])
    assert (up.stop(), processes.pids()) == (0, set())
    assert "warning" not in up.text
    assert "web is at" in mac.run("up", "--detach", "--port", "127.0.0.1:0")
    launcher = json.loads(next(mac.home.glob("run/projects/*/project.json")).read_text())["launcher_pid"]
    processes = ProcessTree([launcher])
    os.kill(launcher, signal.SIGKILL)
    mac.run("down")
    assert processes.pids() == set()
