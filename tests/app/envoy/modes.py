"""The same configuration in a proxy with Envoy and in one without, and all that a client and a server see of a request."""

from __future__ import annotations

import http.client
import json
import re
import signal
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import attrs

from tests.support.builders.resources import app_service, ingress_routes, resource, static_service
from tests.support.builders.tokens import Signer, basic
from tests.support.servers.envoy import envoy_path
from tests.support.system.http import Handler, ThreadedServer, get
from tests.support.system.programs import ONLY_ADMIN, Program, replace_file, running, until

SIGNER = Signer()
ADMIN = "admin:$2b$10$W.0i1IYfTTkww05VOSN82uucof/DfMEaVaOU5xG/whB2kDsO2Ljxm"
LOGIN = basic("admin:a-long-random-password")
MIXER = """
---
apiVersion: config.istio.io/v1alpha2
kind: handler
metadata: {name: denier, namespace: istio-system}
spec: {compiledAdapter: denier, params: {status: {code: 7, message: Not allowed}}}
---
apiVersion: config.istio.io/v1alpha2
kind: instance
metadata: {name: deny, namespace: istio-system}
spec: {compiledTemplate: checknothing}
---
apiVersion: config.istio.io/v1alpha2
kind: rule
metadata: {name: deny, namespace: istio-system}
spec:
  match: request.path.startsWith("/mixer/denied") && (request.auth.claims["plan"] | "") != "gold"
  actions: [{handler: denier, instances: [deny]}]
---
apiVersion: config.istio.io/v1alpha2
kind: rule
metadata: {name: edit, namespace: istio-system}
spec:
  match: request.path.startsWith("/mixer/edited")
  requestHeaderOperations: [{name: x-method, values: [request.method]}]
  responseHeaderOperations: [{name: x-host, values: [request.host]}]
"""
LOG_FORMAT = "%REQ(x-case)% %RESPONSE_CODE% %RESPONSE_FLAGS% %RESPONSE_CODE_DETAILS% %MESHD_FILTER% %MESHD_REASON%"
VARYING = {"date", "x-envoy-upstream-service-time", "x-request-id", "connection", "transfer-encoding"}
"""They differ between two requests, or belong to the connection."""
OF_THE_PROXY = {
    "x-request-id",
    "x-forwarded-for",
    "x-envoy-expected-rq-timeout-ms",
    "x-envoy-internal",
    "x-envoy-external-address",
}
"""For a client at loopback, Envoy writes an address of the machine into ``x-forwarded-for``."""


class Application(Handler):
    """Responds with the request. ``/stream`` sends a first piece, and the second one when the test allows it."""

    protocol_version = "HTTP/1.1"
    may_continue = threading.Semaphore(0)

    def do_GET(self) -> None:
        body = self.read_body()
        if "/stream" in self.path:
            self.stream()
            return
        headers = sorted((name.lower(), value) for name, value in self.headers.items())
        seen = {"method": self.command, "url": self.requestline.split()[1], "size": len(body), "headers": headers}
        extra = [("x-cost", cost) for cost in self.headers.get_all("x-report-cost", ())]
        self.reply(200, json.dumps(seen).encode(), [("content-type", "application/json"), *extra])

    do_POST = do_OPTIONS = do_GET

    def stream(self) -> None:
        self.send_response(200)
        self.send_header("content-type", self.headers["x-type"] or "text/event-stream")
        self.send_header("transfer-encoding", "chunked")
        self.end_headers()
        self.wfile.write(b"d\r\ndata: first\n\n\r\n")
        self.may_continue.acquire(timeout=60)
        self.wfile.write(b"c\r\ndata: last\n\n\r\n0\r\n\r\n")


@attrs.frozen
class Seen:
    status: int
    headers: list[tuple[str, str]]
    body: object
    """For a response of the application: the request that it got."""


@attrs.frozen
class Proxy:
    program: Program
    address: str
    admin: str
    home: Path
    role: str
    base: str
    """The part of the configuration that stays."""

    def connect(self) -> http.client.HTTPConnection:
        return http.client.HTTPConnection(self.address, timeout=30)

    def request(self, target, headers=(), body=None, *, method="", connection=None) -> Seen:
        with ExitStack() as stack:
            connection = connection or stack.enter_context(closing(self.connect()))
            response = begin(connection, target, headers, body, method)
            data = response.read()
        fields = sorted((name.lower(), value) for name, value in response.getheaders() if name.lower() not in VARYING)
        if response.getheader("content-type") != "application/json" or "content-encoding" in dict(fields):
            return Seen(response.status, fields, data)
        seen = json.loads(data)
        if "headers" in seen:
            seen["headers"] = [(name, value) for name, value in seen["headers"] if name not in OF_THE_PROXY]
        return Seen(response.status, [field for field in fields if field[0] != "content-length"], seen)

    def configure(self, text: str) -> None:
        """Returns when the supervisor has the change, and Envoy may not yet."""
        count = self.program.text.count("configuration applied")
        replace_file(self.home / "config.yaml", self.base + _for_role(self.role, text))
        self.program.signal(signal.SIGHUP)
        until(lambda: self.program.text.count("configuration applied") > count, self.program.text)

    def logged(self, case: str) -> str:
        log = self.home / "access.log"
        return until(lambda: log.exists() and re.search(rf"^{re.escape(case)} .*", log.read_text(), re.MULTILINE))[0]

    def metrics(self) -> str:
        return get(f"http://{self.admin}/stats/prometheus")


def begin(connection, target, headers=(), body=None, method="") -> http.client.HTTPResponse:
    fields = list(headers.items() if isinstance(headers, dict) else headers)
    connection.putrequest(method or ("GET" if body is None else "POST"), target, True, True)
    for name, value in fields if "host" in dict(fields) else [("host", "shop.example"), *fields]:
        connection.putheader(name, value)
    if body is not None:
        connection.putheader("content-length", str(len(body)))
    connection.endheaders(body)
    return connection.getresponse()


def policy(kind: str, name: str, *fields: str) -> str:
    """A resource for all proxies."""
    return resource(kind, name, f"{{{', '.join(fields)}}}", namespace="istio-system")


def _for_role(role: str, text: str) -> str:
    """A Password works only in the namespace of its proxy."""
    return text if role == "gateway" else text.replace("istio-system", "default")


def paths(*patterns: str) -> str:
    return f"to: [{{operation: {{paths: {json.dumps(patterns)}}}}}]"


@contextmanager
def proxy(
    home: Path, role: str, text: str, *, envoy: bool = True, routes=(), files=(), threads=1, python=()
) -> Iterator[Proxy]:
    """A gateway or sidecar without a control plane, in front of an ``Application``. ``files``: its filters and lists."""
    home.mkdir(exist_ok=True)
    for name, content in dict(files).items():
        (home / name).write_text(content)
    with ThreadedServer(Application) as server:
        settings = f"accessLogFormat: '{LOG_FORMAT}'"
        base = resource("ConfigMap", "istio", {"mesh": settings}, namespace="istio-system")
        if role == "gateway":
            forward = "{route: [{destination: {host: shop.example}}]}"
            base += static_service("shop.example", target=server.server_port) + ingress_routes("*", *routes, forward)
            flags = ["--port", "80=127.0.0.1:0"]
        else:
            base += app_service("shop", f"{{name: http, port: {server.server_port}}}")
            flags = ["--service", "shop", "--upstream", f":{server.server_port}"]
            flags += ["--inbound", "127.0.0.1:0", "--outbound", "127.0.0.1:0"]
        (home / "config.yaml").write_text(base + _for_role(role, text))
        flags += ["--config", str(home / "config.yaml"), "--access-log", str(home / "access.log"), *ONLY_ADMIN]
        flags += ["--adapters", str(home), "--lists", str(home)]
        flags += ["--envoy", envoy_path(), "--workers", str(threads)] if envoy else []
        with running(home, role, *flags, python=python, forked=True) as program:
            ready = program.wait_for(r"INFO ready .*")[0]
            address, admin = re.search(r"(?:_80|virtualInbound)=(127\S+).* admin=(\S+)", ready).groups()
            yield Proxy(program, address, admin, home, role, base)
            assert program.stop() == 0
            assert "Traceback" not in program.text


def carriers(program: Program) -> list[int]:
    """Process ids of its Envoys."""
    children = Path(f"/proc/{program.process.pid}/task/{program.process.pid}/children").read_text().split()
    return [int(each) for each in children if b"bootstrap.json" in Path(f"/proc/{each}/cmdline").read_bytes()]
