"""The label ``meshd.dev/password``, from the container to the gateway."""

from __future__ import annotations

import re
from itertools import product

import attrs
import pytest

from meshd.analysis.explain.walk import Walk, build_dry_filters
from meshd.config.documents.passwords import SitePassword, password_resource
from meshd.config.documents.publish import Site
from meshd.control.sources.sidecars.claims import Claim, parse_sites, updated_claims
from meshd.control.sources.sidecars.passwords import merge_labels
from meshd.control.sources.sidecars.sites import PublishedSites
from meshd.errors import ConfigError
from meshd.net.http.headers import RequestHead
from meshd.policy.plan import ChainPlan
from meshd.protocol.messages.builds import BUILD_CREATED
from meshd.protocol.messages.docker import ContainerService
from meshd.protocol.snapshot.filters import Scoped
from meshd.proxy.http.router import not_found
from meshd.request.exchange import Exchange
from tests.support.builders.compiled import GATEWAY, compiled
from tests.support.builders.scopes import HASH
from tests.support.builders.workloads import container
from tests.support.features import needs_features

ENTRY = f"ann:{HASH}"


def protected(site, password=ENTRY, service="shop"):
    workload = container(service, site)
    return attrs.evolve(workload, registration=attrs.evolve(workload.registration, password=password))


def closed_urls(entries, urls):
    filters = compiled(tuple(each.document for each in entries), GATEWAY).listeners[0].chains[0].http.filters

    filters = [each for each in filters if isinstance(each, Scoped)]

    def is_closed(url):
        host, _, path = url.encode().partition(b"/")
        walk = Walk(Exchange(None, RequestHead(b"GET", b"/" + path, host), 0.0), lambda _head: not_found(""))
        return walk.follow(ChainPlan(build_dry_filters(filters), ()))

    return " ".join(filter(is_closed, urls.split()))


@pytest.mark.parametrize(
    ("site", "paths", "closed", "open_"),
    [
        ("a.test", "", "a.test/ A.test:80/x a.test/API a.test/api/x", "b.test/"),
        ("a.test", "/api/x", "a.test/api/x", "a.test/ a.test/api"),
        ("b.test/x/y", "/x", "b.test/x b.test/x/y", "b.test/"),
        ("a.test", "/x,/y/*", "a.test/x a.test//y/z", "a.test/ a.test/xy b.test/x"),
        ("b.test/x", "", "b.test/x b.test/x/y", "b.test/"),
        ("*", "", "c.test/ localhost/", "b.test/ b.test:80/"),
    ],
)
def test_the_label_protects_its_paths_whoever_serves_them(site, paths, closed, open_):
    others = container("other", "a.test/api", "b.test", "localhost/api"), container("shop", site)
    entries = PublishedSites(lambda *_: True).entries([*others, protected(site, f"{paths} {ENTRY}")])
    assert closed_urls(entries, f"{closed} {open_}") == closed


@pytest.mark.parametrize("order", [1, -1])
def test_the_labels_of_all_instances_apply_to_all_their_sites(order):
    instances = [protected("a.test", f"/admin {ENTRY}"), protected("a.test", f"/admin /reports {ENTRY}")]
    instances += [protected("b.test", f"/new {ENTRY}"), container("shop", "a.test")]
    sites = PublishedSites(lambda *_: True)
    closed = "a.test/admin a.test/reports a.test/new b.test/admin"
    assert closed_urls(sites.entries(instances[::order]), f"{closed} a.test/") == closed
    assert list(sites.check()) == []


@pytest.mark.parametrize(("service", "site"), [("api", "a.test/api"), ("web", "a.test")])
def test_conflicting_labels_both_apply(service, site):
    sites = PublishedSites(lambda *_: True)
    other = protected(site, f"/api bob:{HASH}", service)
    entries = sites.entries([protected("a.test"), other])
    users = {each.document.name: each.document.resource.users for each in entries if each.document.kind == "Password"}
    assert sorted(users.values()) == [(ENTRY,), (f"bob:{HASH}",)]
    assert "two passwords" in str(list(sites.check()))
    sites.entries([protected("a.test", f"/admin {ENTRY}"), other])
    assert "two passwords" not in str(list(sites.check()))


OLD, NEW = "ann:{SHA}" + "z" * 28, "ann:{SHA}" + "a" * 28


def instance(created, site, password, service="shop"):
    workload = protected(site, password, service)
    labels = ((BUILD_CREATED, str(created)),)
    return attrs.evolve(workload, registration=attrs.evolve(workload.registration, labels=labels))


def required(sites, *instances):
    """The users of each Password. A request must satisfy all of them."""
    return {each.document.resource.users for each in sites.entries(instances) if each.document.kind == "Password"}


@pytest.mark.parametrize("new", [NEW, f"bob:{HASH}", f"/admin {NEW}", f"{NEW} bob:{HASH}"])
@pytest.mark.parametrize("old", [OLD, f"/admin/x /other {OLD}"])
def test_the_old_password_works_until_its_last_instance_is_gone(old, new):
    first, second = instance(1, "a.test", old), instance(2, "a.test", new)
    sites = PublishedSites(lambda *_: True)
    assert required(sites, second, first) == {(OLD,)}
    assert closed_urls(sites.entries([second, first]), "a.test/admin a.test/other") == "a.test/admin a.test/other"
    (line,) = sites.check()
    assert "keeps its previous password" in line.details[0]
    assert required(sites, second) == {tuple(new.removeprefix("/admin ").split())}
    assert list(sites.check()) == []


@pytest.mark.parametrize("newest", [f"/a /b {NEW}", f"/a /b /c bob:{HASH}", f"/b/x /c {OLD}", NEW])
def test_no_user_gains_the_path_of_another_label(newest):
    labels = (f"/a {OLD}", f"/b bob:{HASH}", newest)
    protections = merge_labels((*parse_sites(["a.test"]), "shop", label) for label in labels)
    paths = {each.password.users: set(each.password.paths) for each in protections}
    assert paths.keys() == {(OLD,), (f"bob:{HASH}",)}
    assert paths[OLD,] & {"/a", "/b", "/b/x"} == {"/a"}
    assert paths[f"bob:{HASH}",] & {"/a", "/b"} == {"/b"}
    assert ("/c" in set().union(*paths.values())) == ("/c" in newest)


@pytest.mark.parametrize("order", [1, -1])
def test_a_password_of_two_services_changes_with_the_second_one(order):
    (first, second), sites = [("web", "a.test"), ("api", "a.test/api")][::order], PublishedSites(lambda *_: True)
    old = {name: instance(1, site, OLD, name) for name, site in (first, second)}
    new = {name: instance(2, site, NEW, name) for name, site in (first, second)}
    assert required(sites, *old.values()) == {(OLD,)}
    assert required(sites, *old.values(), new[first[0]]) == {(OLD,)}
    assert required(sites, old[second[0]], new[first[0]]) == {(OLD,)}
    assert "do not work yet" in str(list(sites.check()))
    assert required(sites, old[second[0]], *new.values()) == {(OLD,)}
    assert required(sites, *new.values()) == {(NEW,)}
    assert list(sites.check()) == []


def test_a_stopped_service_does_not_keep_a_replaced_password_valid_at_another():
    api = ContainerService("default", "api", ("a.test/api",), password=OLD)
    sites = PublishedSites(lambda *_: True, claims=updated_claims((), [api], (), 1.0))
    required(sites, instance(1, "a.test", OLD, "web"), instance(1, "a.test/api", OLD, "api"))
    sites.claims = updated_claims(sites.claims, [attrs.evolve(api, is_running=False)], (), 2.0)
    assert required(sites, instance(2, "a.test", NEW, "web")) == {(OLD,), (NEW,)}
    (line,) = sites.check()
    assert "api.default" in line.details[0]


def test_a_removed_user_and_the_password_of_another_host_do_not_wait():
    sites = PublishedSites(lambda *_: True)
    web = instance(1, "a.test", f"{OLD} {ENTRY.replace('ann', 'bob')}", "web")
    required(sites, web, instance(1, "a.test/api", web.registration.password, "api"), instance(1, "b.test", OLD))
    after = required(sites, web, instance(2, "a.test/api", OLD, "api"), instance(2, "b.test", NEW))
    assert {(OLD,), (NEW,)} < after


def test_another_project_gets_a_path_only_with_its_password():
    sites = PublishedSites(lambda *_: True)
    other = attrs.evolve(container("web", "a.test/admin/x"), namespace="other")
    assert closed_urls(sites.entries([protected("a.test", f"/admin {ENTRY}"), other]), "a.test/admin/x")
    (line,) = sites.check()
    assert line.details[0].startswith("a.test/admin/x: web.other.")


@pytest.mark.parametrize("is_old_agent", [False, True])
def test_a_stopped_service_keeps_its_password(is_old_agent):
    """With a current agent, this also holds for a control plane that has started since."""
    shop = ContainerService("default", "shop", ("a.test",), password="" if is_old_agent else ENTRY)
    api = container("api", "a.test/api")
    sites = PublishedSites(lambda *_: True, claims=updated_claims((), [shop], (), 1.0))
    if is_old_agent:
        sites.entries([protected("a.test"), api])
    stopped = attrs.evolve(shop, is_running=False, password="")
    sites.claims = updated_claims(sites.claims, [stopped], (), 2.0)
    assert closed_urls(sites.entries([api]), "a.test/api")
    sites.claims = updated_claims(sites.claims, [stopped, ContainerService("default", "web", ("a.test",))], (), 3.0)
    assert closed_urls(sites.entries([api, container("web", "a.test")]), "a.test/api")
    assert not closed_urls(sites.entries([api, container("shop", "a.test")]), "a.test/api")


def test_a_pattern_in_the_site_of_another_instance_closes_no_other_host():
    entries = PublishedSites(lambda *_: True).entries([protected("a.test"), container("shop", "b.test/{a}")])
    assert closed_urls(entries, "a.test/ b.test/{a} b.test/") == "a.test/ b.test/{a}"


@needs_features("docker")
@pytest.mark.parametrize(
    "label", ["", "/x", "ann:b10", f"{ENTRY} {ENTRY}", f"/y {ENTRY}", f"/x/{{a}} {ENTRY}", f"/x/../x {ENTRY}"]
)
def test_an_invalid_label_is_refused(label):
    from meshd.features.docker.capture.containers import HOST, PASSWORD, Container, workload_of

    with pytest.raises(ConfigError, match=PASSWORD):
        workload_of(Container(id="a", name="a", labels={HOST: "a.test/x", PASSWORD: label}))


def test_a_host_with_an_invalid_password_is_not_published():
    assert PublishedSites(lambda *_: True).entries([protected("a.test", "ann"), protected("a.test/{a}")]) == ()


@pytest.mark.parametrize("is_running", [False, True])
def test_only_a_running_copy_of_a_project_protects_the_site_of_the_original(is_running):
    (site,) = parse_sites(["a.test"])
    claims = [Claim("default", "shop", site, 1.0, 1.0), Claim("copy", "shop", site, 2.0, 2.0, passwords=(ENTRY,))]
    copies = [attrs.evolve(protected("a.test"), namespace="copy")] * is_running
    entries = PublishedSites(lambda *_: True, claims=claims).entries([container("shop", "a.test"), *copies])
    assert any(each.document.kind == "Password" for each in entries) == is_running


@pytest.mark.parametrize(("scheme", "exceptions"), [("http", ("a.shop.com",)), ("https", ())])
def test_the_password_of_a_wildcard_has_exceptions_only_without_https(scheme, exceptions):
    workloads = [protected(f"{scheme}://*.shop.com"), container("other", "a.shop.com")]
    entries = PublishedSites(lambda *_: True, has_acme=True).entries(workloads)
    (password,) = (each.document.resource for each in entries if each.document.kind == "Password")
    assert password.to[0].operation.notHosts == exceptions


def test_each_site_gets_a_valid_name_of_its_own():
    hosts = ("a.com", "a-com", "*.a.com", "*", "2-for-a.com", "10.0.0.1", "::1", ".".join(["a" * 60] * 4))
    paths = ("", "/a/b", "/a-b", "/A/b", f"/{'x' * 300}")
    resources = [
        password_resource(SitePassword((f"anna:{HASH}",)), Site(host, path), (), name=prefix, namespace="istio-system")
        for host, path, prefix in product(hosts, paths, ("docker", "docker-2"))
    ]
    names = [each["metadata"]["name"] for each in resources]
    assert len(set(names)) == len(names)
    assert all(re.fullmatch(r"[a-z0-9]([a-z0-9.-]{0,200}[a-z0-9])", name) for name in names)


@pytest.mark.parametrize(("paths", "closed"), [("/api/admin /api/a/../b", "a.test/api/admin"), ("/api/..", "")])
def test_a_stored_label_with_dots_keeps_its_other_paths(paths, closed):
    (site,) = parse_sites(["a.test"])
    claim = Claim("default", "shop", site, 1.0, 1.0, stopped_at=2.0, passwords=(f"{paths} {ENTRY}",))
    sites = PublishedSites(lambda *_: True, claims=[claim])
    entries = sites.entries([container("other", "a.test/api")])
    assert closed_urls(entries, "a.test/api/admin a.test/api/public") == closed
    assert [line.details for line in sites.check()] == [(f"shop.default.svc.cluster.local: {paths.split()[-1]}",)]
