"""Commands mask secrets, and masks change nothing else of what they say."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.traffic.comparison import compare
from meshd.protocol.messages.calls import RecordedCalls
from tests.support.builders.documents import documents
from tests.support.builders.traffic import GET, SERVICES, policy, routes
from tests.support.system.commands import invoke

ROUTES = """[
  {match: [{uri: {prefix: /old}}], redirect: {uri: "/login?token=hushlocation"}},
  {match: [{uri: {prefix: /home}}], redirect: {uri: /frontend/start}},
  {match: [{headers: {x-team: {exact: other}}}], directResponse: {status: 204}},
  {rewrite: {uri: "/v1?api_key=hushpath"}, route: [{destination: {host: reviews}}],
   headers: {request: {set: {authorization: Bearer hushbearer, x-up: hush1b2c3d4e5f6a7b8c9d0e}},
             response: {set: {x-token: hushresponse}}}}]"""
RULES = """[{from: [{source: {principals: [cluster.local/ns/default/sa/frontend]}}],
  when: [{key: "request.headers[x-team]", values: [frontend]}]}, {from: [{source: {namespaces: [frontend]}}]}]"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "expect", "shown"),
    [
        ("/", "status: 201", "authorization: ***"),
        ("/", "path: /a", "got /v1?api_key=***"),
        ("/", "receivedPath: /a", "got '/v1?api_key=***'"),
        ("/", "received: {authorization: a, x-up: hush2b2c3d4e5f6a7b8c9d0e}", "got '***'"),
        ("/", "headers: {x-token: a}", "got '***'"),
        ("/old", "location: /a", "got http://reviews:9080/login?token=***"),
        ("/old", "headers: {location: a}", "/login?token=***'"),
    ],
)
def test_a_failed_case_shows_no_secret(tmp_path: Path, path: str, expect: str, shown: str) -> None:
    (tmp_path / "mesh.yaml").write_text(f"{SERVICES}\n---{routes(ROUTES)}")
    (tmp_path / "mesh.test.yaml").write_text(
        "apiVersion: meshd.dev/v1\nkind: MeshTest\nmetadata: {name: a}\nservices: {page: , reviews: {port: 9080}}\n"
        f"cases: [{{name: a, from: page, call: 'GET http://reviews:9080{path}', expect: {{{expect}}}}}]"
    )
    result = invoke("test", tmp_path)
    assert result.exit_code == 1
    assert "hush" not in result.output
    assert shown in result.output


@pytest.mark.slow
def test_explain_masks_a_value_only_where_it_is_the_header(tmp_path: Path) -> None:
    file = tmp_path / "mesh.yaml"
    file.write_text(f"{SERVICES}\n---{routes(ROUTES)}---{policy(RULES)}")

    def explain(path: str) -> str:
        options = ("--from", "default/page", "-H", "x-team: frontend", "-v", "-o", "json")
        return invoke("explain", "-f", file, "GET", f"http://reviews:9080{path}", *options).stdout

    denied = explain("/")
    assert "exact 'cluster.local/ns/default/sa/frontend' !=" in json.loads(denied)["reason"]
    assert "header x-team: exact 'other' != '***'" in denied
    assert "namespace: exact 'frontend' !=" in json.loads(denied)["reason"]
    assert "/frontend/start" in explain("/home")


@pytest.mark.slow
def test_a_redirect_that_differs_only_in_a_secret_is_an_effect() -> None:
    old, new = (
        MeshConfiguration.of(documents(SERVICES + "\n---" + routes(f'[{{redirect: {{uri: "/a?code={code}"}}}}]')))
        for code in ("hushold", "hushnew")
    )
    (affected,) = compare(old, new, [RecordedCalls(GET, 1, 1.0, 2.0, (10.0,), (1,), "id-1")]).affected
    assert "/a?code=***" in affected.effect.text
    assert "hush" not in affected.effect.text
