"""The translation of published hosts, and the flags of ``meshd gateway`` that use it."""

from __future__ import annotations

import attrs
import pytest
import yaml

from meshd.config.documents.publish import (
    CertificateFiles,
    Destination,
    Server,
    Site,
    https_problem,
    is_public_name,
    parse_server,
    parse_site,
    resources_text,
    route_resources,
)
from meshd.config.documents.source import read_entries
from meshd.config.yaml.loader import Loader
from meshd.errors import ConfigError
from tests.support.builders.compiled import GATEWAY, compiled
from tests.support.system.commands import invoke

ACME = ("--acme", "you@example.com")


def print_yaml(*sites, flags=()):
    words = [word for site in sites for word in ("--publish", site)]
    return invoke("gateway", *words, *flags, "--print-yaml")


def specs(text, kind):
    assert [
        entry.findings for entry in read_entries(Loader(without_certificate=None), text, "a") if entry.findings
    ] == []
    return [each["spec"] for each in yaml.safe_load_all(text) if each["kind"] == kind]


@pytest.mark.parametrize(
    ("text", "site"),
    [
        ("Example.COM./", Site("example.com")),
        ("example.com/Api/*", Site("example.com", "/Api")),
        ("HTTP://*.example.com/a/b/", Site("*.example.com", "/a/b", https=False)),
        ("https://example.com", Site("example.com", https=True)),
    ],
)
def test_sites_as_people_type_them(text, site):
    assert parse_site(text) == site


@pytest.mark.parametrize(
    "text", ["", "/api", "a b.com", "a.com:443", "ftp://a.com", "a.com/*.js", "a.com/a b", "*x.a.com", "ü.de"]
)
def test_invalid_sites(text):
    with pytest.raises(ConfigError):
        parse_site(text)


def test_servers_as_people_type_them():
    assert {parse_server(text) for text in ("3000", ":3000", "http://127.0.0.1:3000/")} == {
        Destination("127.0.0.1", 3000)
    }
    assert parse_server("[::1]:80") == Destination("::1", 80)
    for text in ("", "web", ":0", ":65536", "https://web:443", "web:80/path", "a b:80"):
        with pytest.raises(ConfigError):
            parse_server(text)


def test_only_public_names_get_public_certificates():
    hosts = ("shop.example.com", "localhost", "shop.localhost", "shop.internal", "10.0.0.1", "*.example.com")
    assert list(filter(is_public_name, hosts)) == ["shop.example.com"]


def test_the_longest_path_comes_first_and_equal_sites_share_their_servers():
    text = print_yaml("a.com=:1", "a.com/api=:2", "a.com/api/v2=web:3", "a.com/api/v2=10.0.0.1:3", "b.com=:1").stdout
    first, _ = specs(text, "VirtualService")
    assert [rule.get("match", [{}])[0].get("uri") for rule in first["http"]] == [
        {"exact": "/api/v2"},
        {"exact": "/api"},
        None,
    ]
    entries = specs(text, "ServiceEntry")
    assert [(entry["resolution"], len(entry["endpoints"])) for entry in entries] == [
        ("STATIC", 1),
        ("STATIC", 1),
        ("DNS", 2),
    ]


def test_acme_gives_https_to_all_hosts_without_a_scheme():
    long = ".".join(["a" * 60] * 4) + ".com"
    text = print_yaml(
        f"{long}=:1", "http://*.b.com=:1", "http://10.0.0.1=[::1]:1", flags=(*ACME, "--label", "a=b")
    ).stdout
    wildcard, gateway = specs(text, "Gateway")
    assert gateway["selector"] == {"a": "b"}
    assert [server["hosts"] for server in wildcard["servers"]] == [["*.b.com"]]
    assert [(server["port"]["number"], server["hosts"]) for server in gateway["servers"]] == [
        (80, ["10.0.0.1"]),
        (80, [long]),
        (443, [long]),
    ]


@pytest.mark.parametrize(("code", "status"), [("308", 308), ("200", None), ("x", None)])
def test_the_redirect_to_https_keeps_the_method(code, status):
    site = Site("a.com", https=True, server=Server(files=CertificateFiles("/a.crt", "/a.key")))
    text = resources_text(route_resources({site: Destination("shop", 8080)}, redirect=True)).replace("308", code)
    gateway, _ = read_entries(Loader(), text, "a.yaml")
    if status is None:
        assert "it is not a redirect status" in gateway.findings[0].message
    else:
        (host,) = next(each for each in compiled(text, GATEWAY).route_tables if each.name == "http.80").virtual_hosts
        assert (host.require_tls, host.tls_status) == (True, status)


def test_an_address_has_https_only_with_a_certificate_from_files():
    site = Site("192.0.2.1", https=True)
    assert "--cert FILE" in https_problem(site)
    assert not https_problem(attrs.evolve(site, server=Server(files=CertificateFiles("/a.crt", "/a.key"))))


def test_services_of_a_mesh_get_a_redirect():
    routes = {Site("a.com", https=True): Destination("shop", 8080), Site("shop.localhost"): Destination("shop", 8080)}
    (gateway,) = specs(resources_text(route_resources(routes, namespace="team", redirect=True)), "Gateway")
    assert [server.get("tls") for server in gateway["servers"]] == [None, {"httpsRedirect": True}, {"mode": "SIMPLE"}]


@pytest.mark.parametrize(
    ("sites", "flags", "message"),
    [
        (["a.com"], (), "expected HOST[/PATH]=ADDR"),
        (["https://a.com=:1"], (), "add --acme"),
        (["intranet=:1"], ACME, "write http://intranet=:1"),
        (["*.a.com=:1"], (*ACME, "--acme-directory", "https://ca.internal/"), "write http://*.a.com=:1"),
        (["a.com=:1", "http://a.com/api=:2"], ACME, "one scheme"),
        (["a.com=:1"], ("--control", "https://10.0.0.1:15012"), "not both"),
        ([], (), "needs --publish"),
    ],
)
def test_no_site_is_published_differently_than_written(sites, flags, message):
    result = print_yaml(*sites, flags=flags)
    assert (result.exit_code, message in result.output) == (2, True), result.output
