"""The work of a request does not depend on the number of a gateway's sites. ``benchmarks.growth`` times it."""

from __future__ import annotations

import pytest

from meshd.config.extensions.registry import POLICY_KINDS
from tests.support.builders.many_sites import FILTER_FILE, RULES, host_of_site, sites
from tests.support.builders.resources import ingress_policy
from tests.support.builders.scopes import HASH
from tests.support.builders.tokens import basic
from tests.support.counting import counting_lines
from tests.support.fakes.backends import answer
from tests.support.mesh.proxies import GATEWAY, start_proxy

pytestmark = pytest.mark.slow

REQUESTS = [("/", {}), ("/admin", {}), ("/v1/page", {}), ("/v1/admin", {}), ("/", basic("ann:secret"))]
REFUSE_NOTHING = ("nothing", "dry run", "AUDIT", "HeaderPolicy")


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
