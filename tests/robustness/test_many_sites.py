"""The work of a request does not depend on the number of a gateway's sites, and that of a start grows with it.

``benchmarks.growth`` times the requests.
"""

from __future__ import annotations

from functools import partial

import pytest
import trio

from meshd.config.documents.source import read_entries
from meshd.config.extensions.registry import POLICY_KINDS
from meshd.config.model.proxy import ProxyAttributes
from tests.support.builders.documents import LOADER
from tests.support.builders.many_sites import FILTER_FILE, RULES, host_of_site, sites
from tests.support.builders.resources import ingress_policy, resource
from tests.support.builders.scopes import HASH
from tests.support.builders.tokens import basic
from tests.support.counting import counting_lines, counting_work, faster_than_input
from tests.support.fakes.backends import answer
from tests.support.mesh.engine import RunningProxy
from tests.support.mesh.proxies import GATEWAY, start_proxy
from tests.support.mesh.start import start

pytestmark = pytest.mark.slow

REQUESTS = [("/", {}), ("/admin", {}), ("/v1/page", {}), ("/v1/admin", {}), ("/", basic("ann:secret"))]
REFUSE_NOTHING = ("nothing", "dry run", "AUDIT", "HeaderPolicy")
# For Envoy, each rule that compresses gets a condition for each later one, which is still quadratic.
LINEAR_STARTS = [name for name in RULES if name != "HeaderPolicy that compresses"]


async def work_of_requests(proxy, rule, count):
    proxy.load(sites(count, rule))
    results = []
    for target, headers in REQUESTS:
        for _ in range(2):
            await proxy.status(target, headers, host=host_of_site(count - 1))
        with counting_lines() as lines:
            status = await proxy.status(target, headers, host=host_of_site(count - 1))
        results.append((status, lines))
    return results


@pytest.mark.parametrize("name", RULES)
async def test_a_request_runs_no_line_for_each_site(name, nursery, autojump_clock, tmp_path):
    (tmp_path / "sites.py").write_text(FILTER_FILE)
    proxy = await start_proxy(nursery, "", GATEWAY, secret=lambda _: f"ann:{HASH}", adapters=str(tmp_path))
    proxy.login.default = answer(403)
    few, many = [await work_of_requests(proxy, RULES[name], count) for count in (10, 60)]
    assert [status for status, _ in few] == [status for status, _ in many]
    assert (many[1][0] == 200) == any(word in name for word in REFUSE_NOTHING)
    for request, (_, small), (_, large) in zip(REQUESTS, few, many, strict=True):
        assert [line for line, count in (large - small).items() if count >= 25] == [], request


async def work_of_a_start(text_for, count):
    entries = read_entries(LOADER, text_for(count), "sites.yaml")
    scopes = (
        ProxyAttributes("gateway", "istio-system", labels=(("istio", "ingressgateway"),)),
        ProxyAttributes(labels=(("app", "web"),)),
    )
    async with trio.open_nursery() as nursery:
        proxies = {scope: await RunningProxy.start(nursery) for scope in scopes}
        with counting_work() as work:
            start(entries, proxies, protections=True)
        nursery.cancel_scope.cancel()
    return work


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=() if name == "ALLOW" else pytest.mark.long) for name in LINEAR_STARTS]
)
def test_a_start_runs_no_line_for_each_pair_of_sites(name):
    measure = partial(trio.run, work_of_a_start, partial(sites, rule=RULES[name]))
    assert faster_than_input(measure, 20) == []


def test_a_start_runs_no_line_for_each_pair_of_destination_rules():
    def rules_for_one_host(count):
        service = resource("Service", "web", "{selector: {app: web}, ports: [{name: http, port: 80}]}")
        specs = (
            {"host": "web", "subsets": [{"name": f"v{each}", "labels": {"v": f"v{each}"}}]} for each in range(count)
        )
        return service + "".join(resource("DestinationRule", f"a{number}", spec) for number, spec in enumerate(specs))

    assert faster_than_input(partial(trio.run, work_of_a_start, rules_for_one_host), 20) == []


def test_each_of_our_kinds_has_a_rule():
    kinds = {each.name for each in POLICY_KINDS} - {"Quota"}
    assert kinds <= {name.split()[0] for name in RULES}


@pytest.mark.parametrize("name", ["DENY", "Password", "AccessList", "Adapter", "Adapter that waits"])
async def test_a_rewrite_into_another_site_meets_its_protection(name, nursery, autojump_clock, tmp_path):
    (tmp_path / "sites.py").write_text(FILTER_FILE)
    proxy = await start_proxy(nursery, "", GATEWAY, secret=lambda _: f"ann:{HASH}", adapters=str(tmp_path))
    rewrite = "rules: [{match: [{authority: {exact: a.s1.test}}], rewrite: {authority: s5.test}}]"
    proxy.load(sites(10, RULES[name]) + ingress_policy("HeaderPolicy", "a", rewrite))
    assert await proxy.status("/admin", host="b.s1.test") == 200
    assert await proxy.status("/v1/admin", host="a.s1.test") in (401, 403)


async def test_header_rules_follow_a_rewritten_host(nursery, autojump_clock):
    rewrite = "rules: [{match: [{authority: {exact: s1.test}}], rewrite: {authority: s5.test}}]"
    text = sites(10, RULES["HeaderPolicy with a regex"]) + ingress_policy("HeaderPolicy", "a", rewrite)
    proxy = await start_proxy(nursery, text, GATEWAY)
    assert await proxy.status(host="s1.test") == 200
    assert proxy.received("x-site") == "s5"
