"""What `meshd publish` writes and refuses, and how a gateway serves the result."""

from __future__ import annotations

import base64
import json
import re
from pathlib import Path

import pytest

from meshd.analysis.repository.selection import Request
from meshd.cli.publish.plan import Plan, Planner
from meshd.config.documents.publish import CertificateFiles, Destination, parse_site, resources_text
from meshd.config.documents.source import read_entries
from meshd.config.yaml.loader import Loader
from meshd.errors import MeshdError
from meshd.protocol.messages.operator import ObjectRow
from meshd.testing import Mesh
from tests.support.builders.analysis import analyse
from tests.support.builders.sites import ISTIO, Store

LOGIN = {"authorization": f"Basic {base64.b64encode(b'admin:secret').decode()}"}
GATEWAY_API = "gateway.networking.k8s.io/v1"


SITES = (
    *("a.b.com", "a-b.com", "a.b.com/api", "a.b.com/api/v=2", "localhost", "intranet/wiki", "*.b.com", "10.0.0.1"),
    *("https://*.c.com", "https://shop.internal", "http://d.com", f"{'a' * 39}.{'b' * 60}.{'c' * 60}.{'d' * 60}.com"),
)


def test_each_site_can_be_undone_without_a_change_for_the_others() -> None:
    store, states = Store(), []
    for site in SITES:
        states.append(dict(store.resources))
        store.publish("shop", site)
    for site in reversed(SITES):
        store.unpublish(site)
        assert store.resources == states.pop(), site


@pytest.mark.fast_sample(3)
@pytest.mark.parametrize("site", SITES)
def test_the_resources_have_no_findings_and_a_repetition_changes_nothing(site: str) -> None:
    store = Store()
    writes = store.publish("shop", site).writes
    assert store.publish("shop", site).writes == writes
    entries = read_entries(Loader(without_certificate=None), resources_text(writes), "a")
    assert [each.findings for each in entries] == [(), ()]


@pytest.mark.parametrize(
    ("kind", "api", "spec"),
    [
        ("Gateway", ISTIO, {"servers": [{"hosts": ["./A.com"]}]}),
        ("VirtualService", ISTIO, {"hosts": ["a.com"], "gateways": ["mesh", "public"]}),
        ("Gateway", GATEWAY_API, {"listeners": [{}, {"hostname": "a.com"}]}),
        ("HTTPRoute", GATEWAY_API, {"hostnames": ["a.com"], "rules": [{}]}),
        ("Ingress", "networking.k8s.io/v1", {"rules": [{"host": "a.com"}]}),
    ],
)
def test_a_host_of_other_resources_is_refused(kind: str, api: str, spec: dict) -> None:
    store = Store()
    store.add(kind, spec, api)
    store.add("VirtualService", {"hosts": ["b.com"]}, name="only-for-sidecars")
    with pytest.raises(MeshdError, match=f"already belongs to {kind} default/own"):
        store.publish("shop", "a.com/api")
    store.publish("shop", "b.com")


@pytest.mark.parametrize(("kind", "field"), [("Gateway", "servers"), ("VirtualService", "http")])
def test_an_edit_is_not_overwritten(kind: str, field: str) -> None:
    store = Store()
    store.publish("shop", "a.com")
    store.specs(kind)[0][field][0]["name"] = "edited"
    with pytest.raises(MeshdError, match=f"meshd edit {kind}"):
        store.publish("api", "a.com/api")
    with pytest.raises(MeshdError, match=f"meshd edit {kind}"):
        store.unpublish("a.com")
    store.unpublish("a.com", force=True)
    assert not store.resources


def test_own_rules_at_the_generated_gateway_do_not_block_a_change() -> None:
    store = Store()
    store.publish("shop", "a.com")
    (gateway,) = store.specs("VirtualService")[0]["gateways"]
    store.add("VirtualService", {"hosts": ["a.com"], "gateways": [f"istio-system/{gateway}"]})
    store.publish("api", "a.com/api")
    assert "/api" in str(store.specs("VirtualService"))


def test_a_resource_with_errors_keeps_its_host() -> None:
    value = json.dumps({"spec": {"servers": "a.com"}})
    planner = Planner([ObjectRow("Gateway", ISTIO, "default", "own", "", value, value, "invalid")], has_acme=True)
    assert planner.publish(parse_site("b.com"), Destination("shop", 80)).writes
    with pytest.raises(MeshdError, match="already belongs"):
        planner.publish(parse_site("a.com"), Destination("shop", 80))


def test_another_service_needs_force() -> None:
    store = Store()
    store.publish("shop", "a.com")
    with pytest.raises(MeshdError, match="already routes to shop"):
        store.publish("blog", "a.com")
    store.publish("blog", "a.com", force=True)
    assert "shop" not in str(store.resources)


def test_the_scheme() -> None:
    store = Store(has_acme=False)
    assert not store.publish("shop", "a.com").site.https
    with pytest.raises(MeshdError, match="--acme"):
        store.publish("shop", "https://b.com")
    store.has_acme = True
    assert store.publish("shop", "a.com").site.https
    assert not store.publish("shop", "b.test").site.https
    store.publish("shop", "https://b.test")
    assert store.publish("shop", "b.test").site.https
    assert store.publish("api", "b.test/api").site.https
    with pytest.raises(MeshdError, match="another scheme"):
        store.publish("api", "http://b.test/api")
    store.unpublish("b.test")
    assert store.publish("api", "b.test/api").site.https
    store.has_acme = False
    with pytest.raises(MeshdError, match="--acme"):
        store.publish("api", "a.com/api")


def test_a_password_needs_https_or_consent_and_one_host() -> None:
    store = Store(has_acme=False)
    store.publish("shop", "http://a.com", "")
    with pytest.raises(MeshdError, match=r"plaintext.*--acme"):
        store.publish("api", "a.com/api", "")
    with pytest.raises(MeshdError, match="other hosts"):
        store.publish("shop", "http://*.com", "")


def test_a_password_stays_while_it_covers_a_site() -> None:
    store = Store()
    store.publish("shop", "a.com", "")
    store.publish("blog", "b.com", "")
    assert "still applies" in store.publish("shop", "a.com").notes[0]
    store.publish("api", "a.com/api")
    assert "stays" in store.unpublish("a.com").notes[0]
    assert len(store.specs("Password")) == 2
    store.unpublish("a.com/api")
    assert [each["to"] for each in store.specs("Password")] == [[{"operation": {"hosts": ["b.com"]}}]]


def test_another_path_does_not_end_https() -> None:
    store = Store()
    store.publish("shop", "a.com", "")
    with pytest.raises(MeshdError, match="another scheme"):
        store.publish("api", "http://a.com/api")
    assert not store.publish("shop", "http://a.com").site.https


def test_an_edited_password_is_not_replaced_or_deleted() -> None:
    store = Store()
    store.publish("shop", "a.com/shop", "/shop/admin", "/shop/staff")
    store.publish("shop", "a.com/shop", "")
    store.specs("Password")[0]["to"][0]["operation"]["hosts"].append("b.com")
    with pytest.raises(MeshdError, match="meshd edit Password"):
        store.publish("shop", "a.com/shop", "")
    with pytest.raises(MeshdError, match="meshd edit Password"):
        store.unpublish("a.com/shop")
    store.unpublish("a.com/shop", force=True)
    assert not store.resources


@pytest.mark.parametrize("sites", [("a.com", "a.com/api"), ("a.com/api", "a.com")])
def test_a_path_gets_only_one_password(sites: tuple[str, str]) -> None:
    store = Store()
    store.publish("shop", sites[0], "")
    with pytest.raises(MeshdError, match="cannot send two"):
        store.publish("api", sites[1], "")
    store.publish("shop", "a.com", "/admin", force=True)
    store.publish("shop", "a.com/api", "")


def test_the_other_sites_of_a_service_are_named() -> None:
    store = Store()
    store.publish("shop", "a.com", "/admin")
    assert not store.publish("blog", "b.com").notes
    assert "password for a.com also covers www.a.com/admin" in store.publish("shop", "www.a.com").notes[0]
    assert not store.publish("shop", "www.a.com", "/admin").notes
    assert "password for c.com also covers b.com/" in store.publish("blog", "c.com", "").notes[0]


def test_other_users_of_the_same_pages_are_named() -> None:
    store = Store()
    store.publish("shop", "a.com", "/admin")
    notes = store.publish("shop", "b.com", "", users=("guest:hash",)).notes
    assert any(note.startswith("the password for a.com does not cover b.com/admin") for note in notes)


def run(store: Store, command: str, *, force: bool = False) -> Plan:
    """``SERVICE SITE``, with the paths of a password and flags; or only the site, to unpublish it."""
    words = [word for word in command.split() if not word.startswith("--")]
    if len(words) == 1:
        return store.unpublish(words[0], force=force)
    flags = {"strip_prefix": "--strip-prefix" in command, "drops_password": "--no-password" in command}
    return store.publish(*(word.removesuffix("/") for word in words), force=force, **flags)


@pytest.mark.parametrize(
    ("before", "command", "opened"),
    [
        ("shop a.com /admin", "shop a.com /reports", "a.com/admin"),
        ("shop a.com /", "shop a.com /admin", "a.com/"),
        ("shop a.com /admin", "shop a.com --no-password", "a.com/admin"),
        ("shop a.com /admin", "shop b.com --no-password", "b.com/admin"),
        ("shop a.com /admin; shop b.com", "a.com", "b.com/admin"),
        ("app a.com /", "a.com", "VirtualService default/app at */"),
        ("shop a.com; api a.com/admin /", "a.com/admin", "a.com/admin"),
        ("shop a.com /; api a.com/api", "api b.com", "b.com/api"),
        ("shop a.com /; api a.com/api --strip-prefix", "api b.com/v1 --strip-prefix", "b.com/v1"),
        ("shop a.com/x /x/admin --strip-prefix; shop b.com", "shop a.com/x", "b.com/admin"),
    ],
)
def test_only_force_makes_a_protected_path_public(before: str, command: str, opened: str) -> None:
    store = Store(has_starter=True)
    for earlier in before.split(";"):
        run(store, earlier)
    with pytest.raises(MeshdError, match=f"would make {re.escape(opened)} public.*--force"):
        run(store, command)
    assert run(store, command, force=True).notes[-1] == f"this makes {opened} public"
    run(store, "blog c.com")


@pytest.mark.parametrize(
    "commands",
    [
        "shop a.com /admin; shop a.com; shop a.com /admin /reports; shop a.com /; a.com",
        "shop a.com /admin; shop b.com/x --strip-prefix; b.com/x; a.com",
        "shop a.com /admin; shop b.com /admin; a.com",
        "api b.com; shop a.com /; api a.com/api; api c.com",
        "shop b.com --no-password; shop a.com /; shop b.com; api b.com/api; a.com",
    ],
)
def test_a_change_that_opens_nothing_needs_no_force(commands: str) -> None:
    store = Store()
    rules = [{"route": [{"destination": {"host": name}}]} for name in ("app", "blog")]
    store.add("VirtualService", {"hosts": ["*"], "gateways": ["own"], "http": rules})
    store.add("Gateway", {"servers": [{"hosts": ["*"], "port": {"number": 8000}}]})
    store.publish("app", "app.com", "")
    for command in commands.split(";"):
        assert not any("this makes" in note for note in run(store, command).notes)


def test_a_password_without_its_service_gets_it_by_a_repetition() -> None:
    store = Store()
    store.publish("shop", "a.com", "/admin")
    del store.resources["Password", "published-for-a.com"]["metadata"]["annotations"]["meshd.dev/service"]
    (spec,) = store.specs("Password")
    with pytest.raises(MeshdError, match=r"b\.com/admin public"):
        store.publish("shop", "b.com")
    store.publish("shop", "a.com")
    store.publish("shop", "b.com")
    assert store.specs("Password") == [spec]
    assert [row["password"] for row in store.listed()] == ["/admin", "/admin"]


@pytest.mark.slow
async def test_a_gateway_serves_the_sites(mesh: Mesh) -> None:
    store = Store()
    store.publish("shop", "a.com", "/admin", redirect_www=True)
    store.publish("api", "a.com/api")
    store.publish("api", "b.com")
    mesh.service("shop")
    mesh.service("api")
    mesh.apply(resources_text(store.resources.values()))
    edge = mesh.gateway()
    (await edge.call("GET https://a.com/apiary")).expect(served_by="shop")
    (await edge.call("GET https://a.com/api/x", protocol="h2")).expect(served_by="api")
    (await edge.call("GET https://a.com/admin")).expect(status=401)
    (await edge.call("GET https://a.com/admin", headers=LOGIN)).expect(served_by="shop")
    (await edge.call("GET https://b.com/admin")).expect(served_by="api")
    (await edge.call("GET http://a.com/admin")).expect(status=308)
    (await edge.call("GET http://www.a.com/admin")).expect(status=308)
    redirect = await edge.call("GET https://www.a.com/admin?b")
    assert (redirect.status, redirect.headers["location"]) == (308, "https://a.com/admin?b")
    assert not mesh.control.findings


@pytest.mark.parametrize(("host", "alias"), [("a.com", "www.a.com"), ("www.a.com", "a.com")])
def test_a_redirect_stays_until_it_is_ended(host: str, alias: str) -> None:
    store = Store()
    store.publish("shop", host)
    without = dict(store.resources)
    store.publish("api", f"{host}/api", redirect_www=True)
    store.unpublish(f"{host}/api")
    assert store.publish("shop", host).alias == alias
    with pytest.raises(MeshdError, match="--no-redirect-www"):
        store.publish("api", alias, force=True)
    store.publish("shop", host, redirect_www=False)
    assert store.resources == without
    store.publish("shop", host, redirect_www=True)
    store.unpublish(host)
    assert not store.resources


@pytest.mark.parametrize("host", ["a.com", "*.b.com", "localhost", "10.0.0.1", "www.com"])
def test_a_redirect_needs_a_free_name(host: str) -> None:
    store = Store()
    store.publish("blog", "www.a.com")
    with pytest.raises(MeshdError, match=r"already belongs|needs a DNS name"):
        store.publish("shop", host, redirect_www=True)


def test_a_site_keeps_its_settings_until_a_flag_changes_them() -> None:
    store, files = Store(has_acme=False), CertificateFiles("/a.crt", "/a.key")
    store.publish("api", "a.test/api", strip_prefix=True, host_header="localhost:1", files=files)
    store.publish("shop", "a.test")
    store.publish("api", "a.test/api", "/api")
    options = ["", "--strip-prefix --host-header localhost:1"]
    assert [(row["certificate"], row["options"]) for row in store.listed()] == [("/a.crt", each) for each in options]
    store.unpublish("a.test")
    assert [row["options"] for row in store.listed()] == options[1:]
    store.publish("api", "a.test/api", strip_prefix=False, host_header="", drops_files=True)
    assert [(row["certificate"], row["options"]) for row in store.listed({"a.test"})] == [("local CA", "")]


def test_https_without_acme_needs_files_or_a_local_name() -> None:
    store = Store(has_acme=False)
    assert store.publish("shop", "https://a.localhost").site.https
    assert store.publish("shop", "a.com", files=CertificateFiles("/a.crt", "/a.key")).site.https
    with pytest.raises(MeshdError, match="--cert FILE, or start the control plane with --acme"):
        store.publish("shop", "a.com", drops_files=True)
    with pytest.raises(MeshdError, match="needs a path"):
        store.publish("shop", "b.com", strip_prefix=True)


def test_a_route_of_the_user_around_a_password_is_named() -> None:
    store = Store(has_starter=True)
    rule = {"route": [{"destination": {"host": "app"}}]}
    store.add("VirtualService", {"hosts": ["own.test"], "gateways": ["public"], "http": [rule]})
    assert [note.partition(",")[0] for note in store.publish("app", "https://a.localhost", "").notes] == [
        "the password for a.localhost also covers VirtualService default/app at */",
        "VirtualService default/own also leads to this service at own.test",
    ]


@pytest.mark.parametrize(("hosts", "open_hosts"), [(r"a\.test", []), (r"a\.test|localhost", ["localhost/"])])
def test_only_the_further_hosts_of_a_password_are_named(hosts: str, open_hosts: list[str]) -> None:
    store = Store()
    rule = {"match": [{"authority": {"regex": f"(?i)({hosts})(:[0-9]+)?"}}], "route": [{"destination": {"host": "a"}}]}
    store.add("VirtualService", {"hosts": ["*"], "gateways": ["own"], "http": [rule]})
    notes = store.publish("a", "https://a.test", "").notes
    assert [note.partition(" at ")[2].partition(",")[0] for note in notes] == open_hosts


@pytest.mark.slow
async def test_a_rewrite_is_no_way_around_a_password(mesh: Mesh) -> None:
    store = Store()
    store.publish("shop", "a.com", "/admin", host_header="localhost:3000")
    store.publish("shop", "a.com/a%20b%20", strip_prefix=True)
    store.publish("shop", "a.com/old", strip_prefix=True, host_header="localhost")
    shop = mesh.service("shop")
    mesh.apply(store.text())
    edge = mesh.gateway()
    for path in ("/admin", "/old/admin", "/old//admin"):
        (await edge.call(f"GET https://a.com{path}")).expect(status=401)
    forged = {"x-forwarded-host": "evil.com", "x-forwarded-prefix": "/evil"}
    for path in ("/old", "/old/a/old?b"):
        (await edge.call(f"GET https://a.com{path}", headers=forged)).expect(status=200)
    assert [request.path for request in shop.requests] == ["/", "/a/old?b"]
    headers = shop.requests[0].headers
    assert (headers["x-forwarded-host"], headers["x-forwarded-prefix"]) == ("a.com", "/old")
    assert not mesh.control.findings


def test_two_hosts_can_share_a_certificate(tmp_path: Path) -> None:
    store = Store()
    for host in ("a.p.localhost", "b.p.localhost"):
        store.publish("shop", host, files=CertificateFiles("/p.crt", "/p.key"))
    (tmp_path / "sites.yaml").write_text(store.text())
    assert "IST0138" not in {finding.code for finding in analyse(Request(paths=(tmp_path,))).findings}


def test_a_password_is_named_after_its_site() -> None:
    store = Store()
    assert store.publish("shop", "a.com", "").writes[0]["metadata"]["name"] == "published-for-a.com"
    name = store.publish("api", "b.com/api", "/api").writes[0]["metadata"]["name"]
    assert name.startswith("published-at-b-com-api-")


def test_a_new_password_replaces_one_that_an_earlier_release_has_named() -> None:
    store = Store()
    store.publish("shop", "a.com", "")
    stored = store.resources.pop(("Password", "published-for-a.com"))
    stored["metadata"]["name"] = "published-8fa6"
    store.resources["Password", "published-8fa6"] = stored
    store.publish("shop", "a.com", "/admin", force=True)
    (spec,) = store.specs("Password")
    assert spec["to"][0]["operation"]["paths"] == ["/admin/*"]
    store.unpublish("a.com")
    assert not store.resources


def test_errors_name_a_site_by_its_host() -> None:
    store = Store()
    store.publish("shop", "*.b.com")
    with pytest.raises(MeshdError, match=r"^the VirtualService of \*\.b\.com serves a\.b\.com"):
        store.publish("api", "a.b.com/api")
    store.publish("shop", "http://localhost:9000")
    with pytest.raises(MeshdError, match=r"^the Gateway of localhost uses port 9000"):
        store.publish("shop", "https://a.localhost:9000")
    store.publish("shop", "c.com", "")
    store.specs("Password")[0]["realm"] = "edited"
    with pytest.raises(MeshdError, match=r"^the Password of c\.com was changed"):
        store.unpublish("c.com")


@pytest.mark.parametrize("ends", ["unpublish", "no-cert"])
def test_a_stored_certificate_lasts_as_long_as_its_site_uses_it(ends: str) -> None:
    store = Store()
    store.stores_certificates = True
    store.publish("shop", "a.com", files=CertificateFiles("/a.crt", "/a.key"), content=("chain", "key"))
    store.publish("api", "a.com/api")
    store.unpublish("a.com/api")
    (secret,) = (each for each in store.resources.values() if each["kind"] == "Secret")
    assert secret["stringData"] == {"tls.crt": "chain", "tls.key": "key"}
    (gateway,) = store.specs("Gateway")
    assert gateway["servers"][-1]["tls"] == {"mode": "SIMPLE", "credentialName": secret["metadata"]["name"]}

    if ends == "unpublish":
        store.unpublish("a.com")
    else:
        store.publish("shop", "a.com", drops_files=True)
    assert secret["metadata"]["name"] not in store.text()
