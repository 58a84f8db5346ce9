"""A real nginx or HAProxy on a free port of loopback."""

from __future__ import annotations

import shutil
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.mesh.sidecars import LOOPBACK
from tests.support.system.ports import free_port

NGINX = """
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
  bind {host}:{port}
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
            for _ in range(200):
                assert server.poll() is None, f"{command[0]} did not start"
                with socket.socket() as sock:
                    if sock.connect_ex((LOOPBACK, port)) == 0:
                        break
                time.sleep(0.05)
            yield port
        finally:
            server.kill()


@contextmanager
def nginx(home: Path, server: str, *, listen: str = "", http: str = "") -> Iterator[int]:
    """nginx with the directives of one server and of ``http``; ``listen``: what its ``listen`` says beside the address."""
    port = free_port()
    config = home / "nginx.conf"
    config.write_text(NGINX.format(home=home, http=http, server=f"listen {LOOPBACK}:{port} {listen}; {server}"))
    with listening([find("nginx"), "-p", str(home), "-c", str(config)], port):
        yield port


@contextmanager
def haproxy(home: Path, frontend: str) -> Iterator[int]:
    """HAProxy with the directives of one frontend; further sections can follow them."""
    port = free_port()
    config = home / "haproxy.cfg"
    config.write_text(HAPROXY.format(host=LOOPBACK, port=port, frontend=frontend))
    with listening([find("haproxy"), "-db", "-f", str(config)], port):
        yield port
