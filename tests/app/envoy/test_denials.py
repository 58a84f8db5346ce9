"""``meshd check`` names the TCP callers that Envoy denies, with the reason of meshd's own filter."""

from __future__ import annotations

from meshd.app.envoy.denials import DeniedConnections
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.net.timers import Timers
from meshd.proxy.downstream.callers import RefusedCallers
from tests.support.builders.documents import documents
from tests.support.builders.resources import app_policy

DATABASE = ProxyAttributes(name="db", labels=[("app", "db")], app_ports=(6379,))
API = "cluster.local/ns/default/sa/api"


def allowing(account):
    rules = f"rules: [{{from: [{{source: {{principals: [cluster.local/ns/default/sa/{account}]}}}}]}}]"
    return compile_snapshot(Mesh.of(documents(app_policy("AuthorizationPolicy", "db", rules, name="db"))), DATABASE)


def page(count):
    tags = f'principal="spiffe://{API}",peer="10.0.0.1",local="10.0.0.2",server_name="-",port="6379"'
    return f"envoy_meshd_denied_connections{{{tags}}} {count}\n"


async def test_a_caller_is_reported_until_the_policy_allows_it():
    problems = []
    denials = DeniedConnections(RefusedCallers(Timers(), lambda problem: problems.append(problem.text)))
    denials.adopt(allowing("worker"))
    for count in (2, 2):
        denials.read(page(count))
    assert not problems
    denials.read(page(3))
    assert problems.pop().startswith(f"{API} calls port 6379: no ALLOW rule matches: AuthorizationPolicy default/db")
    denials.adopt(allowing("api"))
    denials.read(page(9))
    assert problems == [""]
