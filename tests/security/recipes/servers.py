"""One site on five real servers, each with its own way to read paths and headers, and a gateway in front of them.

A page responds with ``served PATH.``, and an echo page with the values that the server has for ``ECHOED``.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.security.recipes.spellings import HOST
from tests.support.builders.resources import resource
from tests.support.servers.envoy import envoy_path
from tests.support.servers.web import find, listens, nginx
from tests.support.system.http import fetch, until_connected
from tests.support.system.ports import free_port
from tests.support.system.programs import QUIET, running, until

SERVERS = ("nginx", "django", "uvicorn", "express", "python")
MOVED = "/moved/page"
PAGES = [
    MOVED,
    "/login",
    "/mcp",
    *(f"/{each}/page" for each in ("admin", "api", "account", "reports", "orders", "public")),
]
ECHOES = ["/admin/echo", "/public/echo"]
ECHOED = [
    "x-user",
    "x-email",
    "x-caller",
    "x-api-key",
    "x-auth-request-email",
    "remote-user",
    "remote-groups",
    "x-authentik-username",
    "x-http-method-override",
    "x-real-ip",
    "x-envoy-external-address",
    "x-meshd-caller",
]

PROGRAMS = {
    "django_site.py": """
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path

settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], SECRET_KEY="test")
urlpatterns = [path(each[1:], lambda _, page=each: HttpResponse(f"served {page}.")) for each in PAGES]
echo = lambda request: HttpResponse(" ".join(["echo", *(request.headers.get(name, "") for name in ECHOED)]))
urlpatterns += [path(each[1:], echo) for each in ECHOES]
application = get_wsgi_application()
""",
    "asgi_site.py": """
async def application(scope, receive, send):
    body = f"served {scope['path']}.".encode() if scope["path"] in PAGES else b""
    if scope["path"] in ECHOES:
        body = b" ".join([b"echo", *(value for name, value in scope["headers"] if name.decode() in ECHOED)])
    await send({"type": "http.response.start", "status": 200 if body else 404, "headers": [(b"connection", b"close")]})
    await send({"type": "http.response.body", "body": body})
""",
    "express_site.js": """
const app = require("express")();
for (const page of PAGES) app.get(page, (_, response) => response.send(`served ${page}.`));
app.get(ECHOES, (request, response) => response.send(["echo", ...ECHOED.map(name => request.get(name))].join(" ")));
app.use(require("express").static("www"));
app.listen(process.argv[2], "127.0.0.1");
""",
    "python_site.py": """
import os, sys
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

class Site(SimpleHTTPRequestHandler):
    def do_GET(self):
        if self.translate_path(self.path).removeprefix(self.directory) not in ECHOES:
            return super().do_GET()
        self.send_response(200)
        self.end_headers()
        self.wfile.write(" ".join(["echo", *(self.headers.get(name, "") for name in ECHOED)]).encode())

os.chdir("www")
ThreadingHTTPServer.request_queue_size = 64
ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Site).serve_forever()
""",
}
COMMANDS = {
    "django": "gunicorn --bind 127.0.0.1:{} --threads 12 --keep-alive 0 django_site",
    "uvicorn": "uvicorn --port {} --lifespan off --no-access-log asgi_site:application",
    "express": "node express_site.js {}",
    "python": "python3 python_site.py {}",
}
LIBRARIES = {"node-express": "/usr/share/nodejs/express", "python3-django": "/usr/lib/python3/dist-packages/django"}


def _write_site(home: Path) -> None:
    for page in PAGES:
        file = home / "www" / page[1:]
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(f"served {page}.")
    for name, text in PROGRAMS.items():
        (home / name).write_text(f"PAGES = {PAGES}\nECHOES = {ECHOES}\nECHOED = {ECHOED}\n{text}")


@contextmanager
def running_servers(home: Path) -> Iterator[dict[str, int]]:
    """Gives their ports by name."""
    if missing := [name for name, path in LIBRARIES.items() if not Path(path).exists()]:
        pytest.skip(f"needs the Debian package {missing[0]}")
    _write_site(home)
    ports = {name: free_port() for name in COMMANDS}
    with ExitStack() as stack, (home / "log").open("wb") as log:
        for name, command in COMMANDS.items():
            program, *arguments = command.format(ports[name]).split()
            options = {"cwd": home, "env": {"NODE_PATH": "/usr/share/nodejs"}, "stdout": log, "stderr": log}
            stack.callback(stack.enter_context(subprocess.Popen([find(program), *arguments], **options)).terminate)
        values = " ".join(f"$http_{name.replace('-', '_')}" for name in ECHOED)
        echoes = "".join(f'location = {each} {{ return 200 "echo {values}"; }}' for each in ECHOES)
        ports["nginx"] = stack.enter_context(nginx(home, f"underscores_in_headers on; root {home}/www; {echoes}"))
        until(lambda: all(map(listens, ports.values())), f"a server does not listen: see {log.name}")
        yield ports


def service_entry(host: str, port: int, number: int = 80) -> str:
    spec = {
        "hosts": [host],
        "ports": [{"number": number, "name": "http", "protocol": "HTTP", "targetPort": port}],
        "resolution": "STATIC",
        "endpoints": [{"address": "127.0.0.1"}],
    }
    return resource("ServiceEntry", host, json.dumps(spec))


def routes(servers=SERVERS) -> str:
    """A site whose header ``server`` selects the server."""
    server = {"port": {"number": 80, "name": "http", "protocol": "HTTP"}, "hosts": ["*"]}
    rules = [
        {"match": [{"headers": {"server": {"exact": name}}}], "route": [{"destination": {"host": f"{name}.test"}}]}
        for name in servers
    ]
    return resource(
        "Gateway", "site", json.dumps({"selector": {"istio": "ingressgateway"}, "servers": [server]})
    ) + resource("VirtualService", "site", json.dumps({"hosts": [HOST], "gateways": ["site"], "http": rules}))


def proxy_flags(proxy: str) -> tuple[str, ...]:
    return (*QUIET, "--workers=1", "--drain-timeout=0", *(("--envoy", envoy_path()) if proxy == "envoy" else ()))


@contextmanager
def gateway(home: Path, config: str, *flags: str) -> Iterator[int]:
    """Gives its port. Lists and filters are in ``home``."""
    (home / "mesh.yaml").write_text(config)
    port, health = free_port(), free_port()
    own = ("--config=mesh.yaml", f"--port=80=127.0.0.1:{port}", "--lists=.", "--adapters=.")
    with running(home, "gateway", *own, *flags, f"--health=127.0.0.1:{health}", forked=True) as program:
        url = f"http://127.0.0.1:{health}/healthz/ready"
        try:
            until_connected(lambda: program.process.poll() is not None or fetch(url).status == 200)
            assert program.process.poll() is None, program.text
            until(lambda: listens(port))
            yield port
        finally:
            # An Envoy must not outlive the test.
            program.stop()
