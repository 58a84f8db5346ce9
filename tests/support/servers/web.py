"""A real nginx, HAProxy, Caddy or gRPC server on a free port of loopback."""

from __future__ import annotations

import shutil
import socket
import subprocess
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import grpc
import pytest

from tests.support.mesh.sidecars import LOOPBACK
from tests.support.system.ports import free_port
from tests.support.system.programs import PATIENCE, until

NGINX_MODULES = Path("/usr/lib/nginx/modules")
NGINX = """
{modules}
daemon off; master_process off; pid {home}/pid; error_log {home}/errors;
events {{}}
http {{
  access_log off; client_body_temp_path {home}; proxy_temp_path {home}; fastcgi_temp_path {home};
  uwsgi_temp_path {home}; scgi_temp_path {home};
  {http}
  server {{ {server} }}
}}
"""

HAPROXY = """
defaults
  mode http
  timeout connect 10s
  timeout client 10s
  timeout server 10s
frontend web
  bind {host}:{port} {bind}
  {frontend}
"""


def find(program: str) -> str:
    """Its path; skips the test when it is not installed."""
    found = shutil.which(program, path="/usr/sbin:/usr/bin:/usr/local/sbin:/usr/local/bin")
    if found is None:
        pytest.skip(f"needs {program}")
    return found


@contextmanager
def listening(command: list[str], port: int) -> Iterator[int]:
    """A server that is there; gives its port."""
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as server:
        try:
            until(lambda: server.poll() is not None or listens(port), f"{command[0]} does not listen")
            assert server.poll() is None, f"{command[0]} did not start"
            yield port
        finally:
            server.kill()


@contextmanager
def nginx(home: Path, server: str, *, listen: str = "", http: str = "", modules: Sequence[str] = ()) -> Iterator[int]:
    """nginx with the directives of one server and of ``http``; ``listen``: what its ``listen`` says beside the address."""
    port = free_port()
    config = home / "nginx.conf"
    files = [NGINX_MODULES / f"{each}.so" for each in modules]
    if missing := [each.name for each in files if not each.exists()]:
        pytest.skip(f"needs {missing[0]} for nginx")
    loads, server = "".join(f"load_module {each};" for each in files), f"listen {LOOPBACK}:{port} {listen}; {server}"
    config.write_text(NGINX.format(home=home, modules=loads, http=http, server=server))
    with listening([find("nginx"), "-p", str(home), "-c", str(config)], port):
        yield port


@contextmanager
def haproxy(home: Path, frontend: str, *, bind: str = "") -> Iterator[int]:
    """HAProxy with the directives of one frontend; further sections can follow them."""
    port = free_port()
    config = home / "haproxy.cfg"
    config.write_text(HAPROXY.format(host=LOOPBACK, port=port, frontend=frontend, bind=bind))
    with listening([find("haproxy"), "-db", "-f", str(config)], port):
        yield port


@contextmanager
def caddy(home: Path, site: str) -> Iterator[int]:
    """Caddy with the directives of one site for all hosts, with HTTP/1.1 and HTTP/2 without TLS."""
    port = free_port()
    config = home / "Caddyfile"
    config.write_text(f"{{\nadmin off\nservers {{\nprotocols h1 h2c\n}}\n}}\n:{port} {{\nbind {LOOPBACK}\n{site}\n}}\n")
    directories = (f"XDG_CONFIG_HOME={home}", f"XDG_DATA_HOME={home}")
    with listening(["env", *directories, find("caddy"), "run", "--config", str(config)], port):
        yield port


@contextmanager
def grpc_server(methods: Any, **options: Any) -> Iterator[int]:
    """``methods``: a handler of grpcio, or the functions for unary calls by their paths. Gives the port."""

    class Unary(grpc.GenericRpcHandler):
        def service(self, call: Any) -> Any:
            return grpc.unary_unary_rpc_method_handler(methods[call.method]) if call.method in methods else None

    server = grpc.server(ThreadPoolExecutor(8), [Unary() if isinstance(methods, dict) else methods], **options)
    port = server.add_insecure_port(f"{LOOPBACK}:0")
    server.start()
    try:
        yield port
    finally:
        server.stop(None).wait(PATIENCE)


def listens(port: int) -> bool:
    with socket.socket() as connection:
        return connection.connect_ex(("127.0.0.1", port)) == 0
