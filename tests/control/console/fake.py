"""A control plane for the console's pages that says what a test wants, on loopback.

The pages are meshd's own, sent as meshd sends them. To look at them by hand:
``python -m tests.control.console.fake failing``.
"""

from __future__ import annotations

import json
import sys
import threading
from collections.abc import Sequence
from contextlib import suppress
from typing import Any
from urllib.parse import parse_qsl

import attrs

from meshd.analysis.analyzers.registry import CODES
from meshd.analysis.describe.service import service_view
from meshd.analysis.explain.hops import explain
from meshd.analysis.explain.request import ExplainRequest
from meshd.analysis.explain.text import explanation_rows
from meshd.analysis.sites.view import sites_view
from meshd.config.documents.publish import CertificateFiles
from meshd.config.model.findings import Finding
from meshd.control.api.operator.console import static_response
from meshd.control.api.operator.request_views import request_list, request_path
from meshd.control.api.requests import Response
from meshd.control.health.verdict import Facts, build_verdict
from meshd.net.http.headers import Headers
from meshd.protocol.messages.health import HealthResponse, Line
from meshd.protocol.messages.operator import ChangeResponse, FindingRow, HistoryResponse, ObjectChange
from meshd.protocol.messages.proxy import CertificateStatus, NodesResponse, read, write
from meshd.protocol.messages.recorder import TapResponse
from meshd.protocol.messages.rollouts import RolloutRow, RolloutsResponse
from meshd.protocol.snapshot.formats import FORMAT, FORMAT_HEADER
from meshd.units import DAYS
from tests.control.console.meshes import FINDINGS, MESHES, NODES, NOW, REQUESTS, ROUTES, console_graph, with_routes
from tests.support.builders.analysis import HOST as REVIEWS
from tests.support.builders.analysis import described_configuration
from tests.support.builders.sites import Store, with_gateway
from tests.support.system.http import Handler, ThreadedServer

WORLD = described_configuration()


class FakeControl(ThreadedServer):
    """Answers ``answers`` by path, without the query: a status and a value that becomes JSON."""

    def __init__(self, answers: dict[str, tuple[int, Any]]) -> None:
        super().__init__(ConsoleHandler)
        self.answers = answers
        self.recorded: dict[str, Any] = {}
        """Responses of a real control plane, by path with query."""
        self.credential = ""
        """Without which nobody is told anything; "" for none."""
        self.editor = ""
        """The credential for recorded requests; "" if they need none."""
        self.asked: list[tuple[str, str, Any]] = []
        self.running = threading.Event()
        """While it is not set, no request gets a response."""
        self.running.set()
        self.is_down = False
        """Whether connections are closed without a response."""

    def refusal(self, path: str, bearer: str) -> tuple[int, dict[str, str]] | None:
        if bearer and (self.credential or self.editor) and bearer not in (self.credential, self.editor):
            return 403, {"code": "not_admin", "message": "the credential in the request is not valid for an operator"}
        if self.credential and not bearer:
            hint = "send the credential from `meshd operator add` in the header authorization: Bearer ..."
            return 401, {"code": "no_credential", "message": "only operators can use the console", "mend": hint}
        if self.editor and bearer != self.editor and path == "/debug/requests":
            return 403, {"code": "not_admin", "message": "only editors can see recorded requests"}
        return None


class ConsoleHandler(Handler):
    protocol_version = "HTTP/1.1"
    server: FakeControl

    def do_GET(self) -> None:
        headers = Headers.of([(b"if-none-match", (self.headers["if-none-match"] or "").encode())])
        path = self.path.partition("?")[0]
        self.send(static_response(path, headers) or self.told(path, None))

    def do_HEAD(self) -> None:
        self.send(Response(200))

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["content-length"])))
        self.send(self.told(self.path.partition("?")[0], body))

    def told(self, path: str, body: Any) -> Response:
        self.server.asked.append((self.command, self.path if body is None else path, body))
        missing = (404, {"code": "not_found", "message": f"nothing at {path}"})
        bearer = (self.headers["authorization"] or "").removeprefix("Bearer ")
        status, value = self.server.refusal(path, bearer) or self.server.answers.get(path, missing)
        if callable(value):
            value = value(body)
        query = dict(parse_qsl(self.path.partition("?")[2]))
        if self.server.recorded and path == "/debug/graph":
            value = self.server.recorded[self.path]
        elif status == 200 and path == "/debug/graph":
            value = console_graph(value, query)
        elif status == 200 and path == "/debug/requests":
            found = read(TapResponse, json.dumps(value).encode(), limit=sys.maxsize, lenient=True)
            value = request_list(found)
            if query["view"] == "hops":
                value = request_path(found, body["id"], query.get("hop", ""))
        plain = isinstance(value, dict | list)
        return Response(status, json.dumps(value).encode() if plain else write(value))

    def send(self, answer: Response) -> None:
        self.server.running.wait()
        if self.server.is_down:
            self.close_connection = True
            return
        headers = [*answer.headers, (FORMAT_HEADER, b"%d" % FORMAT)]
        with suppress(ConnectionError):
            self.reply(answer.status, answer.body, ((name.decode(), value.decode()) for name, value in headers))


ROLLOUT = RolloutRow("reviews", "default", REVIEWS, "failed", "v4 was rolled back to v3: it has no ready instance")


def verdict_of(nodes: NodesResponse, findings: Sequence[Finding] = (), lines: tuple[Line, ...] = ()) -> HealthResponse:
    rows = tuple(FindingRow(**finding.to_json()) for finding in findings)
    return build_verdict(Facts(HealthResponse(NOW, lines), nodes, rows))


def answers(mesh: str = "bookinfo") -> dict[str, tuple[int, Any]]:
    """What a mesh says of itself; explanations and the like are meshd's own."""
    return {
        "/debug/graph": (200, with_routes(MESHES[mesh], ROUTES)),
        "/debug/nodes": (200, NODES),
        "/debug/findings": (200, [each.to_json() for each in FINDINGS]),
        "/debug/verdict": (200, verdict_of(NODES, FINDINGS)),
        "/debug/rollouts": (200, RolloutsResponse((ROLLOUT,))),
        "/debug/advice": (
            200,
            {code: {"name": each.name, "meaning": each.meaning, "remedy": each.hint} for code, each in CODES.items()},
        ),
        "/debug/service": (200, attrs.asdict(service_view(WORLD, REVIEWS))),  # type: ignore[arg-type]
        "/debug/sites": (200, published()),
        "/debug/explain": (200, explained),
        "/debug/requests": (200, REQUESTS),
        "/debug/apply": (200, ChangeResponse("1", (ObjectChange("created", "Service default/web"),))),
        "/debug/history": (200, HistoryResponse("1")),
        "/debug/traffic": (200, {"text": "Nothing changes for 100 calls."}),
    }


def published() -> dict[str, Any]:
    """Sites with each kind of certificate."""
    store = Store(has_starter=True)
    store.publish("reviews", "shop.example.com", "/admin", redirect_www=True)
    store.publish("ratings", "shop.example.com/api", strip_prefix=True)
    store.publish("details", "old.example.com", files=CertificateFiles("/etc/<b>old</b>.pem", "/etc/old.key"))
    store.publish("details", "new.example.com")
    store.publish("details", "http://*.test.example.com")
    certificates = (
        CertificateStatus(
            "file /etc/<b>old</b>.pem of gateway",
            "error",
            hosts=("old.example.com",),
            expiry=NOW - 60,
            problem="it has <i>expired</i>",
            fix="renew it",
        ),
        CertificateStatus("automatic", "ok", hosts=("shop.example.com",), expiry=NOW + 60 * DAYS, automatic=True),
    )
    return sites_view(store.planner().rows, attrs.evolve(with_gateway(), certificates=certificates), (), NOW)


def explained(body: Any) -> Any:
    found = [explain(WORLD, ExplainRequest.of(each)) for each in body["calls"]]
    return [
        {"served": each.served, "explanation": each.to_json(), "rows": explanation_rows(each, **body["rows"])}
        for each in found
    ]


if __name__ == "__main__":
    with FakeControl(answers(*sys.argv[1:2])) as control:
        print(control.url, flush=True)  # noqa: T201 - for whoever wants to look
        threading.Event().wait()
