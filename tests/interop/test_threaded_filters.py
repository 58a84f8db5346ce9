"""Threaded filters in real gateways, with real libraries and databases. Those for PostgreSQL come from the manual."""

from __future__ import annotations

import os
import re
import shutil
import signal
import socket
import tempfile
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.builders.resources import resource
from tests.support.servers.redis import RealRedis, needs_redis
from tests.support.system.http import app, fetch
from tests.support.system.ports import free_port
from tests.support.system.programs import (
    FREE_PORTS,
    ONLY_ADMIN,
    ServerProcess,
    answering,
    finished,
    needs_linux,
    output_of,
    replace_file,
    running_control,
    running_forked,
    running_gateway,
    until,
)

__all__ = ["app"]

pytestmark = pytest.mark.slow

PAGE = Path(__file__).parents[2] / "docs/operate/threaded-filters.md"
TEMPLATE = """
import {module}
from meshd.policy import Answer

{prefix}def setup_filter(settings):
    global client
    client = {module}.{client}

{prefix}def adapter(request):
    key = request.headers["x-api-key"]
    return None if {check} else Answer(403)

{prefix}def teardown_filter():
    {close}
"""
REDIS = "Redis(host='127.0.0.1', port=settings['redis'], client_name='filter')"
# The gateway itself is the HTTP server, so it must serve while the filter waits.
GET = "client.get(f'http://{request.host}/redis', headers={'x-api-key': key})"
CLIENTS = {
    "redis": ("redis", REDIS, "client.exists(key)"),
    "async_redis": ("redis.asyncio", REDIS, "await client.exists(key)"),
    "requests": ("requests", "Session(); client.trust_env = False", f"{GET}.ok"),
    "httpx": ("httpx", "Client(trust_env=False, timeout=50)", f"{GET}.is_success"),
    "async_httpx": ("httpx", "AsyncClient(trust_env=False, timeout=50)", f"(await {GET}).is_success"),
}


def filter_files():
    files = dict(zip(("psycopg", "asyncpg"), re.findall(r"(?s)```python\n(.*?)```", PAGE.read_text()), strict=True))
    for name, (module, client, check) in CLIENTS.items():
        prefix, close = ("async ", "await client.aclose()") if "await" in check else ("", "client.close()")
        files[name] = TEMPLATE.format(module=module, client=client, check=check, prefix=prefix, close=close)
    return files


def adapter(name, spec, file=None):
    spec = f"{{file: with_{file or name}.py, to: [{{operation: {{paths: [/{name}]}}}}], {spec}}}"
    return resource("Adapter", name.replace("_", "-"), spec, namespace="istio-system")


@pytest.fixture
def database(tmp_path):
    psycopg = pytest.importorskip("psycopg", reason="the dependency group interop is not installed")
    programs = max(Path("/usr/lib/postgresql").glob("*/bin"), default=None)
    if programs is None:
        pytest.skip("PostgreSQL is not installed")
    port, log, user = free_port(), tmp_path / "postgres.log", None if os.geteuid() else "nobody"
    with tempfile.TemporaryDirectory() as data:
        if user:
            shutil.chown(data, user)
        output_of([programs / "initdb", "--no-sync", "--auth=trust", "--username=postgres", data], user=user, cwd=data)
        command = [programs / "postgres", "-F", "-D", data, "-h", "127.0.0.1", "-p", str(port), "-k", ""]
        with ServerProcess(command, log, lambda: "ready to accept" in log.read_text(), user=user) as server:
            url = f"postgresql://postgres@127.0.0.1:{port}"
            (tmp_path / "database-url").write_text(url)
            with psycopg.connect(url, autocommit=True) as connection:
                connection.execute("create table api_keys as select 'good' as key")
                yield connection
            server.process.send_signal(signal.SIGQUIT)
            server.process.wait()


@needs_redis
def test_pools_last_until_a_reload(tmp_path, database):
    def status(name, key="good"):
        return fetch(f"http://{address}/{name}", **{"x-api-key": key}).status

    def connections():
        query = "select pid from pg_stat_activity where client_port > 0 and pid <> pg_backend_pid()"
        return {*database.execute(query), *(each["id"] for each in redis.client_list() if each["name"] == "filter")}

    def call_all():
        for name in files:
            assert (status(name), status(name, "' or ''='")) == (200, 403), gateway.text

    files = filter_files()
    for name, code in files.items():
        (tmp_path / f"with_{name}.py").write_text(code)
    with (
        RealRedis(tmp_path / "server") as server,
        pytest.importorskip("redis").Redis("127.0.0.1", server.port) as redis,
    ):
        redis.set("good", 1)
        spec = f"threaded: true, timeout: 50s, settings: {{redis: {server.port}}}"
        config = answering(8080) + "".join(adapter(name, spec) for name in files)
        with running_gateway(tmp_path, "--adapters", str(tmp_path), config=config) as (gateway, address, _):
            until(lambda: all(status(name) == 200 for name in files))
            first = connections()
            for _ in range(5):
                call_all()
            # psycopg's pool adds a connection if a request arrives before its first one is open.
            assert first <= connections()
            assert 4 <= len(first) <= len(connections()) <= 6

            for name, code in files.items():
                replace_file(tmp_path / f"with_{name}.py", code + "# changed\n")
            until(lambda: not first & connections() and status("psycopg") == 200, "the old pools are open")
            call_all()

            quick = {f"quick_{name}": name for name in ("psycopg", "asyncpg")}
            config += "".join(adapter(name, "threaded: true, timeout: 300ms", file) for name, file in quick.items())
            replace_file(tmp_path / "ingress.yaml", config)
            until(lambda: all(status(name, "bad") == 403 for name in quick))
            with database.transaction():
                database.execute("lock table api_keys")
                assert [status(name) for name in (*quick, "redis", "other")] == [500, 500, 200, 200]
            until(lambda: all(status(name) == 200 for name in quick))

            replace_file(tmp_path / "ingress.yaml", answering(8080))
            until(lambda: not connections(), "the pools of removed filters are open")
            assert gateway.stop() == 0
    assert not re.search("Traceback|teardown of", gateway.text)


def test_workers_report_a_stall_and_exit_despite_a_hanging_filter(tmp_path):
    (tmp_path / "with_hang.py").write_text("import time\ndef adapter(request): time.sleep(999)")
    (tmp_path / "with_helper.py").write_text(
        "import asyncio, time\nasync def adapter(request): await asyncio.to_thread(time.sleep, 999)"
    )
    (tmp_path / "with_hooks.py").write_text(
        "import os\ndef adapter(request): pass\n"
        "def setup_filter(): os.mkdir(f'open-{os.getpid()}')\ndef teardown_filter(): os.rmdir(f'open-{os.getpid()}')"
    )
    config = answering(8080) + adapter("hooks", "threaded: true") + adapter("hang", "threaded: true")
    config += adapter("inline", "timeout: 50ms", "hang") + adapter("helper", "threaded: true")
    flags = ("--adapters", str(tmp_path), "--workers", "2")
    with running_gateway(tmp_path, *flags, config=config) as (gateway, address, _):
        assert [fetch(f"http://{address}/{each}").status for each in ("hang", "helper", "inline")] == [500] * 3
        assert fetch(f"http://{address}/").status == 200

        def find_stall():
            output = finished(tmp_path, "check", forked=True)[1]
            return "Adapter istio-system/inline" in output and output

        output = until(find_stall)
        assert "threaded: true" in output
        assert "istio-system/hang" not in output
        until(lambda: len(list(tmp_path.glob("open-*"))) == 2)
        assert gateway.stop() == 0
    assert not list(tmp_path.glob("open-*"))


def test_meshd_test_runs_all_forms(tmp_path):
    forms = {
        "plain": ("false", "", "pass"),
        "trio": ("false", "async ", "await trio.sleep(9)"),
        "blocking": ("true", "", "time.sleep(0.02)"),
        "asyncio": ("true", "async ", "await asyncio.sleep(0.02)"),
    }
    config = ""
    suite = "apiVersion: meshd.dev/v1\nkind: MeshTest\nmetadata: {name: a}\nservices: {web: , shop: }\ncases:\n"
    for name, (threaded, prefix, statement) in forms.items():
        code = f"import asyncio, time, trio, meshd.policy\n{prefix}def adapter(_): {statement}; return meshd.policy.Answer(402)"
        (tmp_path / f"with_{name}.py").write_text(code)
        config += adapter(name, f"threaded: {threaded}, timeout: 10s")
        suite += f"- {{name: {name}, from: web, call: 'GET http://shop/{name}', expect: {{status: 402}}}}\n"
    (tmp_path / "adapters.yaml").write_text(config)
    (tmp_path / "test.yaml").write_text(suite)
    status, output = finished(tmp_path, "test", ".", forked=True)
    assert (status, "asyncio" in output) == (0, True), output


GATED = """
import os, time

def setup_filter(settings):
    while not os.path.exists(settings["gate"]):
        time.sleep(0.05)

def adapter(request):
    pass
"""


@needs_linux
@pytest.mark.parametrize("workers", [pytest.param("1", marks=pytest.mark.long), "2"])
def test_a_sidecar_is_ready_once_its_filter_has_loaded(tmp_path, app, workers):
    def run(*arguments):
        return finished(tmp_path, *arguments, forked=True)

    (tmp_path / "with_gate.py").write_text(GATED)
    admin = f"127.0.0.1:{free_port()}"
    flags = ("--service", "hello", "--upstream", f":{app}", "--adapters", ".", "--workers", workers, "--admin", admin)
    with (
        running_control(tmp_path, config=adapter("gate", "threaded: true, settings: {gate: open}")),
        running_forked(tmp_path, "sidecar", *FREE_PORTS, *ONLY_ADMIN, *flags) as sidecar,
    ):
        sidecar.wait_for("not ready yet: the Python filter of Adapter istio-system/gate is loading")
        assert fetch(f"http://{admin}/ready").status == 503
        assert "NEVER" in run("proxy-status", "-o", "json")[1]
        (tmp_path / "open").touch()
        sidecar.wait_for("INFO ready")
        replace_file(tmp_path / "store/mesh.yaml", adapter("gate", "threaded: true"))
        until(lambda: re.search("(?s)the previous code remains active.*a part of it does not run", run("wait")[1]))
        assert fetch(f"http://{admin}/ready").status == 200


POOL = """
import logging, multiprocessing, os, re
from meshd.policy import Answer

def own_pid():
    return os.getpid()

def setup_filter():
    global pool
    assert not os.path.exists("down")
    pool = multiprocessing.get_context("fork").Pool(1)
    logging.warning("the pool is open", extra={"size": 1})

def adapter(request):
    if request.query:
        print("computing")
        # This call does not release the GIL.
        re.match("(a+)+b", "a" * 99)
    return Answer(200, f"{os.getpid()} {pool.apply(own_pid)}")

def teardown_filter():
    pool.terminate()
"""


def is_running(pid):
    with suppress(OSError):
        return bool(Path(f"/proc/{pid}/cmdline").read_bytes())
    return False


@needs_linux
@pytest.mark.parametrize("workers", ["1", pytest.param("2", marks=pytest.mark.long)])
def test_no_process_outlives_a_hot_restart_or_a_kill(tmp_path, workers):
    def read_pids():
        return list(map(int, fetch(f"http://{address}/pool").text.split()))

    (tmp_path / "with_pool.py").write_text(POOL)
    config = answering(8080) + adapter("pool", "threaded: true, timeout: 60s")
    (tmp_path / "ingress.yaml").write_text(config)
    port = free_port()
    address = f"127.0.0.1:{port}"
    command = ("gateway", "--config", "ingress.yaml", "--port", f"8080={address}", "--adapters", ".", *ONLY_ADMIN)
    with running_forked(tmp_path, *command) as first:
        first.wait_for("WARNING the pool is open size=1")
        old_pids = read_pids()
        # systemd sends this signal to all processes, also while the proxy drains.
        os.kill(old_pids[0], signal.SIGTERM)
        assert read_pids() == old_pids
        command += ("--takeover", "--workers", workers)
        (tmp_path / "down").touch()
        status, output = finished(tmp_path, *command, forked=True)
        assert status == 65, output
        assert "cannot load the Python filter of Adapter istio-system/pool" in output
        assert read_pids() == old_pids
        (tmp_path / "down").unlink()
        with running_forked(tmp_path, *command) as second:
            assert first.wait() == 0
            until(lambda: not any(map(is_running, old_pids)))
            pids = read_pids()
            with socket.create_connection(("127.0.0.1", port)) as client:
                client.sendall(b"GET /pool?compute HTTP/1.1\r\nhost: a\r\n\r\n")
                second.wait_for("computing")
                assert fetch(f"http://{address}/").status == 200
                second.process.kill()
            until(lambda: not any(map(is_running, pids)))
