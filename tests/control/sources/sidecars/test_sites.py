"""The resources for containers: their ports, and the hosts that they publish."""

from __future__ import annotations

from itertools import product

import attrs
import pytest
import yaml

from meshd.config.documents.source import Hold, read_entries
from meshd.config.documents.text import as_object
from meshd.config.yaml.loader import Loader
from meshd.config.yaml.writer import to_yaml
from meshd.control.sources.sidecars.claims import Claim, parse_sites
from meshd.control.sources.sidecars.sites import PublishedSites
from meshd.control.sources.sidecars.workloads import documents
from meshd.protocol.messages.proxy import ContainerPort
from tests.support.builders.resources import resource
from tests.support.builders.workloads import container, endpoints, servers


def allow_all(*_):
    return True


def test_each_port_of_a_container_has_its_own_endpoint():
    made = documents([container(ports=(ContainerPort(80), ContainerPort(9090, "grpc", 15100)))])
    for port, reached in ((80, 80), (9090, 15100)):
        found = endpoints(made, f"outbound|{port}||reviews.default.svc.cluster.local")
        assert [(each.host, each.port) for each in found] == [("10.0.0.5", reached)]


def test_two_databases_at_one_port_have_their_own_addresses():
    made = documents([container(name, ports=(ContainerPort(5432, "tcp"),)) for name in ("orders", "users")])
    assert len({each.resource.clusterIP for each in made if each.kind == "Service"} - {""}) == 2


def test_public_names_get_https_with_acme_and_a_warning_without():
    shop = container("shop", "shop.example.com", "shop.localhost", "http://old.example.com", "not a host")
    secure = PublishedSites(allow_all, has_acme=True)
    assert servers(secure, shop) == {
        "http": ("old.example.com", "shop.localhost"),
        "http-redirect": ("shop.example.com",),
        "https": ("shop.example.com",),
    }
    assert not list(secure.check())
    plain = PublishedSites(allow_all)
    assert set(servers(plain, shop)) == {"http"}
    (line,) = plain.check()
    assert line.details == ("shop.example.com",)
    assert "MESHD_ACME=you@example.com to .env" in line.hint


def test_a_refused_workload_publishes_no_host():
    refused = attrs.evolve(container("shop", "shop.test"), refused="its account may not serve shop")
    assert (
        PublishedSites(allow_all).entries([refused, container("a", "a.test", ports=()), container("", "b.test")]) == ()
    )


def test_two_services_with_one_host_are_reported():
    sites = PublishedSites(allow_all)
    sites.entries([container("b", "shop.test"), container("a", "shop.test"), container("c", "shop.test/api")])
    (line,) = sites.check()
    assert line.details == (
        "shop.test: a.default.svc.cluster.local gets the requests, and not b.default.svc.cluster.local",
    )


def test_nothing_is_published_without_the_label_or_without_docker_nodes():
    assert PublishedSites(allow_all).entries([container()]) == ()
    assert PublishedSites().entries([container("shop", "shop.example.com")]) == ()


def plain_receiver(entries, host, path):
    """The service that gets a request without TLS."""
    resources = [each.document.resource for each in entries]
    if any(
        host in server.hosts and server.tls is None for each in resources for server in getattr(each, "servers", ())
    ):
        rules = (rule for each in resources if getattr(each, "hosts", ()) == (host,) for rule in each.http)
        rule = next(each for each in rules if not each.match or each.match[0].uri.exact == path)
        return rule.route[0].destination.host.partition(".")[0] if rule.route else None
    return None


@pytest.mark.parametrize("has_acme", [False, True])
@pytest.mark.parametrize("service", ["shop", "admin"])
def test_a_path_for_https_is_never_published_in_plaintext(has_acme, service):
    sites = PublishedSites(allow_all, has_acme=has_acme)
    entries = sites.entries(
        [container("shop", "http://a.example.com"), container(service, "https://a.example.com/admin")]
    )
    assert [plain_receiver(entries, "a.example.com", path) for path in ("/", "/admin")] == ["shop", None]
    (line,) = sites.check()
    assert (line.state, line.details[0].split()[0]) == ("error", "a.example.com/admin")


@pytest.mark.slow
@pytest.mark.parametrize("has_acme", [False, True])
def test_no_label_of_another_project_affects_a_published_host(has_acme):
    shop, sites = container("shop", "shop.test", "intranet"), PublishedSites(allow_all, has_acme=has_acme)
    hosts = ("shop.test", "a.example.com", "*.test", "*", "localhost", "10.0.0.1", "::1", f"{'a' * 60}." * 4 + "com")
    sites.entries([shop])
    for parts in product(("", "http://", "https://"), hosts, ("", "/admin", "/%zz")):
        entries = sites.entries([attrs.evolve(container("other", "".join(parts)), namespace="a"), shop])
        assert all(each.document for each in entries), parts
        assert plain_receiver(entries, "shop.test", "/") == "shop", parts


@pytest.mark.parametrize("wildcard", ["*", "*.example.com"])
@pytest.mark.parametrize("path", ["", "/admin"])
def test_a_wildcard_does_not_publish_a_refused_host_of_its_project_in_plaintext(wildcard, path):
    def statuses(*workloads):
        resources = (each.document.resource for each in PublishedSites(allow_all).entries(workloads))
        rules = (rule for each in resources if getattr(each, "hosts", ()) == ("a.b.example.com",) for rule in each.http)
        return [each.directResponse.status for each in rules]

    shop = container("shop", f"http://{wildcard}", f"https://a.b.example.com{path}")
    assert statuses(shop) == [404]
    assert not statuses(shop, attrs.evolve(container("blog", "*.b.example.com"), namespace="other"))


def redirected(value="true"):
    shop = container("shop", "a.com")
    return attrs.evolve(shop, registration=attrs.evolve(shop.registration, labels=(("meshd.dev/redirect-www", value),)))


def test_the_label_of_one_instance_redirects_www():
    sites = PublishedSites(allow_all, has_acme=True)
    assert servers(sites, container("shop", "a.com"), redirected())["https"] == ("a.com", "www.a.com")
    assert servers(sites, redirected("false"))["https"] == ("a.com",)
    assert not list(sites.check())


@pytest.mark.parametrize(("value", "other"), [("true", "www.a.com"), ("true", "*.a.com"), ("maybe", "b.com")])
def test_a_redirect_takes_no_host_of_another_project(value, other):
    sites = PublishedSites(allow_all, has_acme=True)
    entries = sites.entries([redirected(value), attrs.evolve(container("blog", other), namespace="blog")])
    assert sum(each.document.kind == "VirtualService" for each in entries) == 2
    assert [line.text for line in sites.check()] == ["some hosts have no redirect from www"]


def test_the_resources_can_be_printed():
    values = [as_object(each.document) for each in PublishedSites(allow_all, has_acme=True).entries([redirected()])]
    assert yaml.safe_load(to_yaml(values))[0]["spec"]["servers"][1]["tls"] == {"mode": "SIMPLE"}


@pytest.mark.parametrize(
    ("host", "is_own", "has_redirect"), [("b.com", False, True), ("*.a.com", True, True), ("www.a.com", True, False)]
)
def test_which_other_hosts_prevent_a_redirect(host, is_own, has_redirect):
    sites, other = PublishedSites(allow_all, has_acme=True), container("blog", host)
    sites.entries([redirected(), other if is_own else attrs.evolve(other, namespace="blog")])
    assert any("no redirect" in line.text for line in sites.check()) != has_redirect


def test_a_wildcard_has_no_redirect():
    sites, shop = PublishedSites(allow_all, has_acme=True), container("shop", "*.a.com")
    registration = attrs.evolve(shop.registration, labels=redirected().registration.labels)
    sites.entries([attrs.evolve(shop, registration=registration)])
    assert any("no redirect" in line.text for line in sites.check())


@pytest.mark.parametrize(
    ("first", "second", "is_own", "problem"),
    [
        ("https://a.com", "https://a.com/b", True, ""),
        ("http://a.com", "a.com/b", True, ""),
        ("http://a.com", "a.com/b", False, "without HTTPS"),
        ("a.com", "https://intranet", True, "with a dot"),
        ("a.com", "https://192.0.2.1", True, "with a dot"),
    ],
)
def test_which_labels_can_get_https(first, second, is_own, problem):
    sites, other = PublishedSites(allow_all, has_acme=True), container("wiki", second)
    sites.entries([container("shop", first), other if is_own else attrs.evolve(other, namespace="wiki")])
    assert [problem in str(line.details) for line in sites.check()] == [True] * bool(problem)


def test_only_the_owner_of_a_host_can_ask_for_its_redirect():
    sites = PublishedSites(allow_all, has_acme=True)
    assert servers(sites, container("blog", "a.com"), redirected())["https"] == ("a.com",)


def test_a_refused_host_gets_no_redirect():
    shop = redirected()
    shop = attrs.evolve(shop, registration=attrs.evolve(shop.registration, sites=("https://a.com",)))
    assert PublishedSites(allow_all).entries([shop]) == ()


def test_the_first_claim_of_a_service_counts():
    (site,) = parse_sites(["a.test"])
    claims = [Claim("default", name, site, since, 1.0) for name, since in (("b", 1.0), ("a", 2.0), ("b", 3.0))]
    entries = PublishedSites(allow_all, claims=claims).entries([container("a", "a.test"), container("b", "a.test")])
    assert plain_receiver(entries, "a.test", "/") == "b"


def test_the_route_of_a_stopped_owner_leads_to_no_other_service():
    sites = PublishedSites(allow_all)
    sites.entries([container("a", "a.test")])
    sites.claims = [Claim("default", "b", *parse_sites(["a.test"]))]
    assert plain_receiver(sites.entries([container("a")]), "a.test", "/") is None


@pytest.mark.parametrize(
    ("published", "refused"),
    [("http://*.b.test", "https://a.com"), ("http://a.com", "https://a.com/a")],
    ids=["other wildcard", "invalid path"],
)
def test_only_a_valid_path_of_a_published_host_is_closed(published, refused, monkeypatch):
    find_problem = PublishedSites._find_problem
    monkeypatch.setattr(PublishedSites, "_find_problem", lambda self, site: site.path or find_problem(self, site))
    sites = PublishedSites(allow_all)
    before = sites.entries([container("shop", published)])
    assert sites.entries([container("shop", published, refused)]) is before


def test_a_host_with_https_needs_no_closed_path(monkeypatch):
    monkeypatch.setattr(PublishedSites, "_find_problem", lambda _, site: site.path if site.https else "")
    sites = PublishedSites(allow_all, has_acme=True)
    assert "http" not in servers(sites, container("shop", "https://a.com", "https://a.com/a"))


def test_the_label_of_a_running_service_replaces_its_claim():
    sites = PublishedSites(allow_all, claims=[Claim("default", "shop", *parse_sites(["http://a.com"]))])
    assert sites.entries([container("shop", "https://a.com")]) == ()


def test_a_new_host_is_held_back_while_a_protection_is_unreadable():
    names = {"old": 50.0, "new": 150.0}
    claims = [Claim("default", name, *parse_sites([f"{name}.test"]), at, at) for name, at in names.items()]
    containers = [container(name, f"{name}.test") for name in (*names, "unreported")]
    sites = PublishedSites(allow_all, claims=claims, hold=Hold("a.yaml is unreadable", since=100.0))
    assert servers(sites, *containers) == {"http": ("old.test",)}
    assert [finding.resource for finding in sites.findings] == ["new.test", "unreported.test"]
    sites.hold = None
    assert servers(sites, *containers) == {"http": ("new.test", "old.test", "unreported.test")}
    assert not sites.findings


@pytest.mark.parametrize(("published", "label"), [("shop.test", "shop.test/api"), ("*", "shop")])
def test_a_label_takes_no_host_of_the_command(published, label):
    server = f"{{port: {{number: 80, name: http, protocol: HTTP}}, hosts: ['{published}']}}"
    text = resource("Gateway", "published-a", f"{{selector: {{istio: ingressgateway}}, servers: [{server}]}}")
    (entry,) = read_entries(Loader(namespace="istio-system", applied=""), text, "a.yaml")
    sites, shop = PublishedSites(allow_all), container("shop", label, "blog.test")

    def hosts():
        return {
            host
            for each in sites.entries([shop])
            if each.key.kind == "VirtualService"
            for host in each.document.resource.hosts
        }

    assert sites.follow_store({entry.key: [entry.document]})
    assert hosts() == {"blog.test"}
    (line,) = sites.check()
    assert "`meshd publish` has" in line.details[0]
    assert sites.follow_store({entry.key: []})
    assert hosts() == {"blog.test", published}
