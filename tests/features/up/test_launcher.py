"""`meshd up` with real processes."""

import os
import re
import signal
import sys
from pathlib import Path

import pytest
import trio

from meshd.app.process.sockets import select_search
from meshd.app.process.tree import ProcessTree, read_proc
from tests.support.system.http import status_and_text
from tests.support.system.ports import free_port
from tests.support.system.procfiles import UP, running_up, write_procfile
from tests.support.system.programs import (
    Program,
    answering,
    environment,
    finished,
    needs_linux,
    run_command,
    running,
    until,
)

pytestmark = pytest.mark.slow

SERVER = f"{sys.executable} {Path(__file__).with_name('server.py')}"
WEB = "spiffe://cluster.local/ns/default/sa/web"
DENY = """\
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: deny}
spec:
  selector: {matchLabels: {app: api}}
  action: DENY
  rules: [{from: [{source: {principals: [cluster.local/ns/default/sa/web]}}]}]
"""
ECHO = """\
import os, socket
server = socket.create_server(("127.0.0.1", int(os.environ["PORT"])))
while True:
    with server.accept()[0] as client:
        while (data := client.recv(100)) and b"HTTP" not in data:
            client.sendall(data)
"""
ECHO_CLIENT = """\
import os, socket
host, port = os.environ["MESH_DB_URL"].removeprefix("http://").split(":")
connection = socket.create_connection((host, port))
while True:
    connection.sendall(b"\\0" + open("word", "rb").read())
    print("echo", connection.recv(100)[1:].decode())
"""


def call(up: Program, service: str, path: str = "/", method: str = "GET") -> tuple[int, str]:
    port = up.wait_for(r"\.localhost:(\d+)/")[1]
    return status_and_text(f"http://127.0.0.1:{port}{path}", method, host=f"{service}.localhost")


def test_a_project_from_start_to_stop(tmp_path):
    own_port = free_port()
    write_procfile(tmp_path, web=f"{SERVER} $PORT", api=f"sleep 1; {SERVER} {own_port}; echo", job="exit 3")
    (tmp_path / ".env").write_text("GREETING=hello\n")
    (tmp_path / "json.py").write_text("raise SystemExit('meshd has imported a file of the project')")
    with running_up(tmp_path) as up:
        assert call(up, "web", "/api") == (200, f"hello {WEB}")
        up.wait_for(rf"api is at http://api.localhost:\d+/ \(its own address 127.0.0.1:{own_port} ")
        up.wait_for(r"job has exited \(exit code 3\)")
        assert call(up, "job")[0] == 503

        # One request comes while the old server still has its port, and so does not see it closed.
        assert [call(up, "api", path, "POST")[0] for path in ("/reload", "/reload", "/")] == [200] * 3
        until(lambda: re.search(r"web +api .* yes", up.run_meshd("graph")[1]))
        assert not re.search("warning|error", up.text)

        (tmp_path / "mesh").mkdir()
        (tmp_path / "mesh/deny.yaml").write_text(DENY)
        until(lambda: call(up, "web", "/api")[0] == 403)
        (tmp_path / "mesh/deny.yaml").write_text(DENY.replace("action", "acton"))
        up.wait_for(r"mesh/deny.yaml:6:3: error .*acton")
        (tmp_path / "mesh/deny.yaml").unlink()
        (tmp_path / "mesh").rmdir()
        until(lambda: call(up, "web", "/api")[0] == 200)

        runtime = next((tmp_path / "run/projects").iterdir()).readlink()
        processes = ProcessTree([up.process.pid])
        assert up.stop() == 0
        assert (processes.pids(), runtime.exists()) == (set(), False)


def proxies_pid(up: Program) -> int:
    children = (each.pid for each in read_proc() if each.parent == up.process.pid)
    return next(pid for pid in children if "up.proxies" in Path(f"/proc/{pid}/cmdline").read_text())


@needs_linux
def test_one_process_has_the_proxies_and_an_application_gets_nothing_of_it(tmp_path, monkeypatch):
    monkeypatch.setenv("MESHD_JOIN_TOKEN", "launcher-secret")
    write_procfile(tmp_path, one="echo $((6 * 7)); exec sleep 600", other="echo $((6 * 7)); exec sleep 600")
    with running_up(tmp_path, "--verbose") as up:
        up.wait_for(r"(?s)\| 42\n.*\| 42\n")
        proxies = proxies_pid(up)
        assert len([each for each in read_proc() if each.parent == up.process.pid]) == 2
        applications = [each.pid for each in read_proc() if each.parent == proxies]
        assert len(applications) == 2
        files = []
        for pid in applications:
            assert os.getsid(pid) == pid
            assert b"launcher-secret" not in Path(f"/proc/{pid}/environ").read_bytes()
            files.append({str(link.readlink()) for link in Path(f"/proc/{pid}/fd").iterdir()})
        # Its input, its terminal, and the pipe that ends it with its sidecar.
        assert ([len(own) for own in files], files[0] & files[1]) == ([3, 3], set())

        status = up.run_meshd("proxy-status")[1]
        for name in ("one", "other"):
            assert re.search(rf"^{name}\.", status, re.MULTILINE), status
            assert up.text.count(f"| {name}: starting the application") == 1
        assert up.run_meshd("reload", str(proxies))[0] == 0
        with running(tmp_path, "tap", "one") as one, running(tmp_path, "tap", str(proxies)) as every:
            one.wait_for("watching 1 proxy")
            every.wait_for("watching 3 proxies")


def test_the_end_of_one_line_leaves_the_connections_of_the_others(tmp_path):
    (tmp_path / "echo.py").write_text(ECHO)
    (tmp_path / "client.py").write_text(ECHO_CLIENT)
    write_procfile(
        tmp_path,
        db=f"{sys.executable} echo.py",
        client=f"{sys.executable} client.py",
        api=f"echo pid $$; exec {SERVER} $PORT",
    )

    def check_connection(word: str) -> None:
        (tmp_path / "word").write_text(f"{word}\n")
        up.wait_for(rf"client +\| echo {word}")

    os.mkfifo(tmp_path / "word")
    with running_up(tmp_path, "--verbose") as up:
        up.wait_for("api is at")
        check_connection("first")
        assert up.run_meshd("restart", "api")[0] == 0
        check_connection("restarted")
        os.kill(int(re.findall(r"\| pid (\d+)", up.text)[-1]), signal.SIGKILL)
        up.wait_for(r"api has exited \(exit code 137\)")
        check_connection("killed")
        assert up.run_meshd("restart", "api")[0] == 0
        assert call(up, "api")[0] == 200
        admin = re.findall(r"api: ready .*admin: ([\d.:]+)", up.text)[-1]
        assert status_and_text(f"http://{admin}/quitquitquit", "POST")[0] == 200
        until(lambda: up.text.count("api has exited") == 2)
        check_connection("removed")


def test_the_text_of_a_pipe_reaches_all_processes_but_no_file(tmp_path):
    write_procfile(tmp_path, web=f"echo got $WORD in $MESHD_RUNTIME_DIR; exec {SERVER} $PORT")
    os.mkfifo(tmp_path / ".env")
    with running_up(tmp_path) as up:
        up.wait_for("waiting for the pipe")
        (tmp_path / ".env").write_text("WORD=from-the-vault\nKEY=a#b\n")
        runtime = Path(up.wait_for(r"got from-the-vault in (\S+)")[1])
        up.wait_for("web is at")
        assert not [path for path in runtime.rglob("*") if path.is_file() and b"from-the-vault" in path.read_bytes()]
        assert up.run_meshd("restart", "web")[0] == 0
        until(lambda: up.text.count("got from-the-vault") == 2)
        text = up.run_meshd("run", "--service", "job", "--", "printenv", "WORD")[1]
        assert ("from-the-vault" in text, "KEY (loaders read" in text) == (True, True), text
        assert up.run_meshd("up", "--", "printenv", "WORD")[0] == 1


def test_traffic_continues_while_the_launcher_is_suspended(tmp_path):
    write_procfile(tmp_path, web=f"{SERVER} $PORT", api=f"{SERVER} $PORT")
    with running_up(tmp_path) as up:
        up.wait_for(r"(?s) is at .* is at ")
        up.signal(signal.SIGSTOP)
        try:
            assert call(up, "web", "/api") == (200, f"None {WEB}")
        finally:
            up.signal(signal.SIGCONT)


@needs_linux
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP], ids=str)
def test_no_application_outlives_the_process_with_the_proxies(tmp_path, number):
    write_procfile(tmp_path, web="trap '' HUP INT TERM; (sleep 600 &); echo $((6 * 7)); sleep 600")
    with running_up(tmp_path) as up:
        up.wait_for(r"web +\| 42")
        processes = ProcessTree([up.process.pid])
        try:
            os.kill(proxies_pid(up), number)
            if number == signal.SIGKILL:
                assert (up.wait(), "the process with the proxies has exited (SIGKILL)" in up.text) == (1, True)
            else:
                up.signal(signal.SIGTERM)
                up.wait_for("Stopping")
                assert up.stop() == 0
            until(lambda: not processes.pids())
        finally:
            processes.send_signal(signal.SIGKILL)


@pytest.mark.parametrize(("limit", "code"), [(320, 7), (319, 78)])
def test_the_limit_of_open_files_that_up_asks_for_is_enough(tmp_path, limit, code):
    write_procfile(tmp_path, **{f"job{number}": "sleep 600" for number in range(8)})
    script = f'ulimit -n {limit}; exec "$0" -P -m meshd {" ".join(UP)} -- sh -c "exit 7"'
    result = run_command(["sh", "-c", script, sys.executable], cwd=tmp_path, env=environment(tmp_path))
    assert (result.returncode, "Too many" in result.stderr) == (code, False), result.stderr
    assert ("need 320 open files" in result.stderr) == (code == 78)


def test_a_launcher_without_standard_input(tmp_path):
    write_procfile(tmp_path, web="sleep 600")
    script = f'exec "$0" -P -m meshd {" ".join(UP)} -- sh -c "exit 7" <&-'
    places = {name: str(tmp_path / "run") for name in ("MESHD_RUNTIME_DIR", "XDG_STATE_HOME")}
    result = run_command(["sh", "-c", script, sys.executable], cwd=tmp_path, env={**os.environ, **places})
    assert result.returncode == 7, result.stderr


@pytest.mark.parametrize("signals", [[signal.SIGINT], [signal.SIGTERM, signal.SIGINT], [signal.SIGKILL]], ids=str)
def test_no_process_survives(tmp_path, signals):
    is_killed = signals == [signal.SIGKILL]
    # Nobody is left to find another session after SIGKILL.
    session = "" if is_killed else "os.setsid();"
    code = f"import os, time; {session} print(6 * 7); time.sleep(600)"
    write_procfile(tmp_path, web=f"(sleep 600 &); (trap '' HUP INT TERM; {sys.executable} -c '{code}'; echo); echo")
    with running_up(tmp_path) as up:
        up.wait_for(r"web +\| 42")
        processes = ProcessTree([up.process.pid])
        try:
            up.signal(signals[0])
            for number in signals[1:]:
                up.wait_for("Stopping")
                up.signal(number)
            assert up.wait() == (-signal.SIGKILL if is_killed else 0)
            until(lambda: not processes.pids())
        finally:
            processes.send_signal(signal.SIGKILL)


def test_a_graceful_stop_gets_one_signal_and_its_time(tmp_path):
    code = (
        "import signal, time; signals = []; "
        "[signal.signal(each, lambda number, _: signals.append(number)) for each in (1, 2, 15)]; "
        "print(6 * 7); signal.pause(); time.sleep(2.5); print(signals)"
    )
    write_procfile(tmp_path, web=f"{sys.executable} -c '{code}'; echo")
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        with running_up(tmp_path) as up:
            up.wait_for(r"web +\| 42")
            up.signal(signal.SIGHUP)
            assert up.stop() == 0
    finally:
        signal.signal(signal.SIGHUP, before)
    assert up.text.endswith("Stopping (SIGTERM) ...\nweb   | [2]\n"), "as with nohup, SIGHUP has no effect"


def test_two_checkouts_run_side_by_side(tmp_path):
    for name in ("one", "other"):
        write_procfile(tmp_path / name, web=f"GREETING={name} {SERVER} $PORT")
    with running(tmp_path / "one", "up") as one, running(tmp_path / "other", "up") as other:
        assert [call(up, "web")[1].split()[0] for up in (one, other)] == ["one", "other"]
        code, text = one.run_meshd("up")
        assert (code, "`meshd down`" in text) == (78, True)
        assert (one.stop(), other.stop()) == (0, 0)


def test_a_second_checkout_does_not_start_on_the_store_of_the_first(tmp_path):
    port, one, other = free_port(), tmp_path / "one", tmp_path / "other"
    store = tmp_path / "store.py"
    store.write_text(
        f"import os, socket\nserver = socket.create_server(('127.0.0.1', int(os.getenv('DB_PORT', {port}))))\n"
        "while True: server.accept()[0].sendall(b'ready')"
    )
    for project in (one, other):
        write_procfile(project, db=f"{sys.executable} {store}", release="touch migrated")

    def run_other() -> tuple[int, str]:
        return finished(other, *UP, "--", "printenv", "MESH_DB_PORT")

    with running_up(one) as first:
        first.wait_for(rf"db listens at 127.0.0.1:{port} \(plain TCP")
        # Both belong to one user.
        (other / "run").mkdir(mode=0o700)
        (other / "run/projects").symlink_to(one / "run/projects")
        code, text = run_other()
        assert (code, f"db needs port {port}, which belongs to db in {one}" in text) == (78, True), text
        assert not (other / "migrated").exists()
        (other / ".env").write_text("DB_PORT=${MESH_DB_PORT}")
        code, text = run_other()
        assert (code, bool(re.search(r"^\d+$", text, re.MULTILINE))) == (0, True), text


def test_a_command_runs_against_the_mesh(tmp_path):
    write_procfile(tmp_path, api=f"sleep 1; {SERVER} $PORT")
    (tmp_path / ".env").write_text("http_proxy=http://127.0.0.1:1\n")
    test = "import os, urllib.request as r; print(r.urlopen(os.environ['MESH_API_URL']).read()); exit(7)"
    code, text = finished(tmp_path, *UP, "--", sys.executable, "-c", test)
    assert (code, "/sa/tests" in text) == (7, True), text


def test_a_command_does_not_run_without_an_unreadable_policy(tmp_path):
    write_procfile(tmp_path, api="sleep 600")
    (tmp_path / "mesh").mkdir()
    (tmp_path / "mesh/deny.yaml").write_text(DENY.removesuffix("]\n"))
    code, text = finished(tmp_path, *UP, "--", "true")
    assert (code, "was not run, because the configuration has errors: correct mesh/deny.yaml" in text) == (65, True), (
        text
    )


def test_a_command_and_a_second_instance_use_the_running_mesh(tmp_path):
    write_procfile(tmp_path, web=f"{SERVER} $PORT")
    (tmp_path / ".env").write_text("GREETING=first\n")
    with running_up(tmp_path) as up:
        up.wait_for("web is at")
        code, text = up.run_meshd("up", "--", "sh", "-c", "echo ${GREETING-unset}; exit 7")
        assert (code, text.split()[-1]) == (7, "unset"), text
        assert up.run_meshd("up", "-e", ".env", "--", "true")[0] == 78
        with running(
            tmp_path, *["run", "--service", "web", "--upstream", "auto", "sh", "-c"], f"GREETING=second {SERVER} $PORT"
        ) as second:
            until(lambda: call(up, "web")[1].startswith("second"))
            second.stop()


@pytest.mark.parametrize(("name", "seconds"), [("api", "600"), ("release", "0")])
def test_a_failed_process_fails_the_command(tmp_path, name, seconds):
    write_procfile(tmp_path, **{name: "sleep 2; no-such-program"})
    code, text = finished(tmp_path, *UP, "--", "sleep", seconds)
    assert (code, f"{name} has exited (exit code 127)" in text) == (1, True), text


def test_an_excluded_process_joins_from_another_terminal(tmp_path):
    write_procfile(tmp_path, web=f"{SERVER} $PORT", api="exit 1")
    with running_up(tmp_path, "--except", "api") as up:
        up.wait_for("start api in another terminal: meshd run --service api --upstream auto -- sh -c 'exit 1'")
        with running(tmp_path, "run", "--service", "api", "--upstream", "auto", "sh", "-c", f"{SERVER} $PORT") as api:
            until(lambda: call(up, "web", "/api") == (200, f"None {WEB}"))
            up.stop()
            api.wait()
            assert "because `meshd up` has ended" in api.text


def test_a_gateway_of_the_user_stays_on_loopback(tmp_path):
    write_procfile(tmp_path, web=f"{SERVER} $PORT")
    port = free_port()
    (tmp_path / "mesh").mkdir()
    (tmp_path / "mesh/door.yaml").write_text(answering(port))
    with running_up(tmp_path) as up:
        up.wait_for("web is at")
        assert status_and_text(f"http://127.0.0.1:{port}/") == (200, "TEXT")
        addresses = trio.run(select_search()(ProcessTree([up.process.pid])).find)
        assert {address.host for address in addresses} == {"127.0.0.1"}


def local_root(up: Program) -> str:
    return until(lambda: re.search(r"(?s)BEGIN CERTIFICATE.*END", up.run_meshd("cert", "local-ca")[1]))[0]


def test_published_sites_extend_the_defaults_and_keep_their_root(tmp_path):
    write_procfile(tmp_path, web=f"GREETING=web {SERVER} $PORT", api=f"GREETING=api {SERVER} $PORT")
    with running_up(tmp_path) as up:
        up.wait_for("web is at")
        assert up.run_meshd("publish", "api", "web.localhost/v1")[0] == 0
        until(lambda: [call(up, "web", path)[1].split()[0] for path in ("/", "/v1")] == ["web", "api"])
        assert status_and_text(f"http://localhost:{up.wait_for(r'localhost:([0-9]+)')[1]}/")[1].startswith("web")
        assert up.run_meshd("publish", "api", f"https://api.localhost:{free_port()}")[0] == 0
        root = local_root(up)
    with running_up(tmp_path) as up:
        up.wait_for("web is at")
        assert local_root(up) == root


def test_a_malformed_procfile(tmp_path):
    (tmp_path / "Procfile").write_text("web: true\nnpm run dev\n")
    code, text = finished(tmp_path, "up")
    assert (code, text.startswith("meshd: Procfile:2: expected NAME: COMMAND")) == (65, True)


def test_up_has_the_limits_that_proxies_advise_and_no_port_80(tmp_path):
    write_procfile(tmp_path, api=f"{SERVER} $PORT")
    calls = f'curl -si 127.0.0.1:$MESH_GATEWAY_PORT/{"a" * 2000}; curl -s -H "x-request-id: abc" $MESH_API_URL; "$@" why abc'
    command = ("sh", "-c", calls, "sh", sys.executable, "-m", "meshd")
    _, text = finished(tmp_path, *UP, "--limit", "max-uri=1000", "--", *command)
    assert "HTTP/1.1 414" in text
    assert re.search(r"cluster +the application\n", text), text


def test_published_sites_stay_on_the_laptop(tmp_path):
    write_procfile(tmp_path, api=f"{SERVER} $PORT")
    script = f'"$@" publish api web.localhost/api && echo a-long-secret | "$@" publish api https://api.localhost:{free_port()} --password me'
    code, text = finished(tmp_path, *UP, "--", "sh", "-c", script, "sh", sys.executable, "-m", "meshd")
    assert code == 0, text
    server = tmp_path / "server"
    (server / "store").mkdir(parents=True)
    (server / "store/namespace=shop").symlink_to(tmp_path / "mesh")
    (tmp_path / "mesh/deny.yaml").write_text(DENY)
    code, text = finished(server, "analyze", "store")
    assert (code, "protects nothing in namespace=shop" in text) == (1, True), text
    (password,) = (tmp_path / "mesh").rglob("Password-*.yaml")
    password.write_text(password.read_text().replace("annotations:\n", 'annotations:\n    meshd.dev/local: "true"\n'))
    code, text = finished(server, "analyze", "store")
    assert (code, "in 1 document of 5 files" in text) == (0, True), text
