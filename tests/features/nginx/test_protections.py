"""The annotations of ingress-nginx that decide about access, at a real gateway."""

from __future__ import annotations

import pytest
import trio

from meshd.analysis.explain.hops import decide_all
from meshd.analysis.explain.request import Call, RequestOptions
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.features.nginx.filters.client import MAX_ADDRESSES
from meshd.protocol.snapshot.cluster import TlsMode
from meshd.protocol.snapshot.matches import Direction
from tests.support.builders.compiled import compile_for, is_refused
from tests.support.builders.documents import documents
from tests.support.builders.resources import mesh_config
from tests.support.builders.tls import CA, OTHER_CA, issue, needs_messages, secret_of, tls_client
from tests.support.builders.tokens import basic
from tests.support.fakes.backends import answer, reset
from tests.support.mesh.nginx import TLS, certificate, config_map, ingress, secret
from tests.support.mesh.proxies import CLIENT, CLOSED, GATEWAY, SERVICES, start_proxy

SETTING = mesh_config("ingressNginx: {}")
PASSWORDS = "ann:{PLAIN}right\nbob:{PLAIN}other\n#eve:{PLAIN}right\n\n:{PLAIN}right\nguest:{PLAIN}"
USERS = secret("users", {"auth": PASSWORDS})
BASIC = {"auth-type": "basic", "auth-secret": "users"}
AUTH_URL = {"auth-url": "http://login.default.svc.cluster.local/check", "auth-response-headers": "x-user"}
INSIDE, OUTSIDE = {"whitelist-source-range": f"{CLIENT}/32"}, {"whitelist-source-range": "192.0.2.0/24"}
FORWARDED = {"auth-tls-pass-certificate-to-upstream": "true"}
ANY = {"satisfy": "any"}


def site(**annotations: dict[str, str]) -> str:
    """One Ingress for each path."""
    return SETTING + USERS + "".join(ingress(each, f"/{name}", name=name) for name, each in annotations.items())


async def test_addresses(nursery: trio.Nursery, autojump_clock) -> None:
    paths = {"inside": INSIDE, "outside": OUTSIDE, "denied": {"denylist-source-range": CLIENT, **INSIDE}, "open": {}}
    proxy = await start_proxy(nursery, site(**paths), GATEWAY)
    forged = {"x-forwarded-for": "192.0.2.1", "x-real-ip": "192.0.2.1", "x_user": "a", "proxy": "a"}
    assert [await proxy.status(f"/{each}", forged) for each in paths] == [200, 403, 403, 200]
    assert [proxy.received(each) for each in forged] == [CLIENT, CLIENT, None, None]
    for target in ("/open/../outside", "/%6futside", "//outside", "/outside%2Fx", "/x/..%2Foutside"):
        assert await proxy.status(target) in {403, 404}, target


async def test_only_a_trusted_load_balancer_names_the_client(nursery: trio.Nursery, autojump_clock) -> None:
    proxy = await start_proxy(nursery, "", GATEWAY)
    chains = ("192.0.2.1", "192.0.2.1, 198.51.100.1", "2001:db8::1")
    for trusted, statuses in ((CLIENT, [200, 403, 403]), ("198.51.100.1", [403, 403, 403])):
        proxy.load(site(a=OUTSIDE) + config_map({"enable-real-ip": "true", "proxy-real-ip-cidr": trusted}))
        assert [await proxy.status("/a", {"x-forwarded-for": each}) for each in chains] == statuses


@pytest.mark.parametrize(("trusted", "is_served"), [(CLIENT, True), ("198.51.100.1", False)])
async def test_the_proxy_protocol(nursery: trio.Nursery, autojump_clock, trusted: str, is_served: bool) -> None:
    settings = config_map({"use-proxy-protocol": "true", "proxy-real-ip-cidr": trusted})
    proxy = await start_proxy(nursery, site(a=OUTSIDE) + settings, GATEWAY)
    request = b"PROXY TCP4 192.0.2.1 10.0.0.2 5000 80\r\nGET /a HTTP/1.1\r\nhost: a.test\r\n\r\n"
    assert await proxy.forwards(request, port=80) == is_served


async def test_a_client_forges_no_header_of_the_gateway(nursery: trio.Nursery, autojump_clock) -> None:
    proxy = await start_proxy(nursery, site(a={}, b={"force-ssl-redirect": "true"}), GATEWAY)
    forged = dict.fromkeys(("x-forwarded-client-cert", "x-envoy-internal", "x-forwarded-host"), "b.test")
    assert await proxy.status("/a", forged) == 200
    assert [proxy.received(each) for each in forged] == [None, None, "a.test"]
    assert await proxy.status("/b", {"x-forwarded-proto": "https"}) == 308


async def test_passwords(nursery: trio.Nursery, autojump_clock) -> None:
    passwords = [PASSWORDS]
    proxy = await start_proxy(nursery, site(a=BASIC), GATEWAY, secret=lambda _name: passwords[0])
    assert await proxy.status("/a", basic("ann:right")) == 200
    assert proxy.received("authorization") is None
    for headers in (
        {},
        *map(basic, ("ann:wrong", "ann:wrong", "ann:", "bob:right", "#eve:right", "nobody:right", ":right", "guest")),
    ):
        assert await proxy.status("/a", headers) == 401, headers
    for old, new in (("Basic", "Bearer"), (" ", " *"), (" ", " " * 2000)):
        assert await proxy.status("/a", {"authorization": basic("ann:right")["authorization"].replace(old, new)}) == 401
    for passwords[0], status in (("ann:{PLAIN}changed", 401), ("", 503)):
        assert await proxy.status("/a", basic("ann:right")) == status


async def test_the_authorization_service(nursery: trio.Nursery, autojump_clock, caplog) -> None:
    proxy = await start_proxy(nursery, site(a=AUTH_URL), GATEWAY)
    forged = {
        "x-user": "forged",
        "x-original-uri": "/public",
        "x-original-url": "/public",
        "x-forwarded-for": "1.1.1.1",
    }
    for headers, user in (([(b"x-user", b"ann")], "ann"), ([], None)):
        proxy.login.script(answer(200, headers=headers))
        assert (await proxy.status("/a", forged), proxy.received("x-user")) == (200, user)
    asked = proxy.login.requests[0].headers
    assert (b"/public" in asked.render(), asked.get(b"x-original-uri"), asked.get(b"x-forwarded-for")) == (
        False,
        b"/a",
        CLIENT.encode(),
    )
    for behaviour, status in ((answer(401), 401), (answer(403), 403), (answer(302), 500), (reset(), 500)):
        proxy.login.default = behaviour
        assert await proxy.status("/a") == status
    assert not any(record.exc_info for record in caplog.records)


async def test_several_checks(nursery: trio.Nursery, autojump_clock) -> None:
    paths = {
        "all": {**INSIDE, **BASIC, **AUTH_URL},
        "outside": {**OUTSIDE, **BASIC},
        "inside": {**ANY, **INSIDE, **AUTH_URL},
        "password": {**ANY, **OUTSIDE, **BASIC},
        "service": {**ANY, **BASIC, **AUTH_URL},
        "nothing": {**ANY, **OUTSIDE},
    }
    proxy = await start_proxy(nursery, site(**paths), GATEWAY, secret=lambda _name: PASSWORDS)

    async def served(headers: dict[str, str]) -> list[str]:
        return [each for each in paths if await proxy.status(f"/{each}", {"x-user": "forged", **headers}) == 200]

    assert await served({}) == ["inside", "service"]
    assert await served(basic("ann:right")) == ["all", "inside", "password", "service"]
    proxy.login.default = answer(403)
    assert (await served({}), await proxy.status("/service")) == (["inside"], 401)
    assert proxy.received("x-user") is None
    assert await served(basic("ann:right")) == ["inside", "password", "service"]
    assert proxy.received("x-user") is None


ANN, BOB, STRANGER = (
    tls_client(issue(None, each, dns=["b.test"], common_name=name))
    for each, name in ((CA, "ann"), (CA, "bob"), (OTHER_CA, "ann"))
)
SITE_SECRET = secret_of(issue(None, dns=["a.test"]), ca_pem=CA.root_pem)


class Secrets(dict):
    """Every name has the same certificate."""

    def __missing__(self, name: str) -> object:
        return SITE_SECRET

    def get(self, name: str) -> object:
        return self[name]


@pytest.mark.parametrize(
    ("annotations", "results"),
    [
        (FORWARDED, ["SUCCESS", "SUCCESS", CLOSED, 400]),
        ({"auth-tls-match-cn": "CN=ann"}, ["SUCCESS", 403, CLOSED, 400]),
        ({"auth-tls-match-cn": "CN=ann", "auth-tls-verify-client": "optional"}, ["SUCCESS", 403, CLOSED, 403]),
        pytest.param(
            {"auth-tls-verify-client": "optional_no_ca"}, ["SUCCESS", "SUCCESS", "FAILED", "NONE"], marks=needs_messages
        ),
    ],
    ids=["required", "name", "optional name", "optional"],
)
async def test_client_certificates(
    nursery: trio.Nursery, autojump_clock, annotations: dict[str, str], results: list[object]
) -> None:
    protected = ingress({"auth-tls-secret": "default/site", **annotations}, "/a", tls=TLS)
    text = SETTING + certificate("site", "a.test") + protected + ingress({"ssl-redirect": "false"}, "/b", name="b")
    text += config_map(
        {"location-snippet": "proxy_set_header x-result $ssl_client_verify; error_page 400 403 https://b.test/;"}
    )
    proxy = await start_proxy(nursery, text, GATEWAY, Secrets(site=SITE_SECRET))
    forged, found = {"ssl-client-verify": "SUCCESS", "ssl-client-subject-dn": "forged"}, []
    for context in (ANN, BOB, STRANGER, tls_client()):
        status = await proxy.status("/b", forged, port=443, context=context, server_name="a.test")
        found.append(proxy.received("ssl-client-verify").partition(":")[0] if status == 200 else status)
    assert found == results
    assert proxy.received("ssl-client-subject-dn") != "forged"
    first = proxy.app.requests[0].headers
    assert (b"CN=ann" in first.get(b"ssl-client-subject-dn"), b"ssl-client-issuer-dn" in first) == (True, True)
    assert (first.get(b"x-result"), b"ssl-client-cert" in first) == (
        b"SUCCESS",
        FORWARDED.items() <= annotations.items(),
    )
    assert await proxy.status("/b") == (200 if results[-1] == "NONE" else results[-1])
    proxy.load(SETTING + certificate("site", "a.test") + ingress(tls=TLS))
    assert await proxy.status(port=443, context=tls_client(), server_name="a.test") == 200


async def test_a_client_forges_no_header_of_a_snippet_or_of_the_common_login(nursery, autojump_clock) -> None:
    snippet = "more_clear_input_headers x-a; proxy_set_header x-b ''; proxy_set_header x-c $geoip2_city;"
    settings = {f"global-{name}": value for name, value in AUTH_URL.items()} | {"location-snippet": snippet}
    proxy = await start_proxy(nursery, site(a={}) + config_map(settings), GATEWAY)
    forged = dict.fromkeys(("x-a", "x-b", "x-c", "x-user", "x.user", "x-envoy-external-address"), "forged")
    assert await proxy.status("/a", forged) == 200
    assert not any(map(proxy.received, forged))


@pytest.mark.parametrize(("target", "status"), [(b"/a", 200), (b"/b", 403), (b"/x/%2e%2e/a", 404), (b"a", 404)])
async def test_a_redirect_of_the_application_passes_the_checks(nursery, autojump_clock, target, status) -> None:
    proxy = await start_proxy(nursery, site(a={}, b=OUTSIDE), GATEWAY)
    proxy.app.script(answer(headers=[(b"x-accel-redirect", target)]))
    assert (await proxy.client.post(proxy.address(80), "/a", b"body", host="a.test")).status == status
    assert [each.body for each in proxy.app.requests] == [b"body"] * (1 + (status == 200))


@pytest.mark.parametrize("verify", ["on", "off"])
def test_the_certificate_of_a_backend(verify: str) -> None:
    names = {
        "proxy-ssl-secret": "site",
        "proxy-ssl-name": "b.test",
        "proxy-ssl-verify": verify,
        "proxy-ssl-server-name": verify,
    }
    mesh = Mesh.of((*SERVICES, *documents(site(a={"backend-protocol": "HTTPS", **names}))))
    (tls,) = (each.tls for each in compile_snapshot(mesh, GATEWAY).clusters if each.tls and each.tls.credential)
    assert tls.sni == "b.test" * (verify == "on")
    expected = (False, ("b.test",), True) if verify == "on" else (True, (), False)
    assert (tls.mode, tls.insecure_skip_verify, tls.subject_alt_names, bool(tls.validation)) == (
        TlsMode.MUTUAL,
        *expected,
    )
    mesh = Mesh.of((*SERVICES, *documents(site(a={"backend-protocol": "HTTPS", **names, "proxy-ssl-secret": ""}))))
    (tls,) = (
        each.tls for each in compile_snapshot(mesh, GATEWAY).clusters if each.tls and each.tls.insecure_skip_verify
    )
    assert (tls.mode, tls.credential) == (TlsMode.SIMPLE, "")


@pytest.mark.parametrize(
    ("flags", "header", "address"),
    [
        ("", "1.1.1.1", CLIENT),
        ("use-forwarded-headers", "1.1.1.1:80", "1.1.1.1"),
        ("enable-real-ip compute-full-forwarded-for", "[fd00::1]:80", "fd00::1"),
        ("enable-real-ip", "fe80::1%a", CLIENT),
        ("use-forwarded-headers compute-full-forwarded-for", "1.1.1.1", f"1.1.1.1, {CLIENT}"),
        ("use-proxy-protocol use-forwarded-headers", "1.1.1.1", "192.0.2.1"),
        ("use-proxy-protocol proxy-real-ip-cidr", "1.1.1.1", "192.0.2.1"),
        ("use-proxy-protocol use-forwarded-headers proxy-real-ip-cidr", "1.1.1.1", "1.1.1.1"),
        ("enable-real-ip location-snippet", "1.1.1.1", "1.1.1.1"),
        ("enable-real-ip location-snippet", "none", "2.2.2.2"),
        ("http-snippet", "1.1.1.1", "2.2.2.2"),
    ],
)
async def test_the_address_for_the_application_and_the_login(nursery, autojump_clock, flags, header, address) -> None:
    values = {
        "proxy-real-ip-cidr": "0.0.0.0/0",
        "location-snippet": "real_ip_header X-Real-IP;",
        "http-snippet": "set_real_ip_from 0.0.0.0/0;",
    }
    proxy = await start_proxy(
        nursery, site(a=AUTH_URL) + config_map({each: values.get(each, "true") for each in flags.split()}), GATEWAY
    )
    first = "PROXY TCP4 192.0.2.1 10.0.0.2 5000 80\r\n" * ("use-proxy-protocol" in flags)
    await proxy.forwards(
        f"{first}GET /a HTTP/1.1\r\nhost: a.test\r\nx-forwarded-for: {header}\r\nx-real-ip: 2.2.2.2\r\n\r\n".encode(),
        port=80,
    )
    assert (
        proxy.received("x-forwarded-for") == proxy.login.requests[0].headers.get(b"x-forwarded-for").decode() == address
    )


async def test_the_login_decides_about_the_headers_with_the_user(nursery, autojump_clock) -> None:
    snippet = (
        "auth_request_set $a $upstream_status$upstream_http_a; proxy_set_header a $a$upstream_status$upstream_http_a;"
    )
    annotations = {"auth-response-headers": "x-forwarded-user", "auth-snippet": "proxy_set_header x-scheme a;"}
    proxy = await start_proxy(nursery, site(a=AUTH_URL | annotations | {"configuration-snippet": snippet}), GATEWAY)
    proxy.login.default = answer(202, headers=[(b"a", b"ann")])
    await proxy.status("/a", {"x-forwarded-user": "forged"})
    assert (proxy.received("a"), proxy.received("x-forwarded-user")) == ("202ann", None)
    assert [list(proxy.login.requests[0].headers.get_all(each)) for each in (b"x-scheme", b"x-forwarded-user")] == [
        [b"a"],
        [b"forged"],
    ]


async def test_a_snippet_for_the_login_leaves_the_groups_of_the_path(nursery, autojump_clock) -> None:
    snippets = {"auth-snippet": "if ($host ~ (test)) { set $a b; }", "configuration-snippet": "proxy_set_header a $1;"}
    proxy = await start_proxy(nursery, SETTING + ingress(AUTH_URL | snippets | {"use-regex": "true"}, "~/(.)"), GATEWAY)
    assert (await proxy.status("/x"), proxy.received("a")) == (200, "x")


@pytest.mark.parametrize(
    ("rules", "status"), [("deny all;", 403), ("allow all;", 200), (f"allow {CLIENT}; deny all;", 200)]
)
async def test_the_address_rules_of_other_methods(nursery, autojump_clock, rules, status):
    proxy = await start_proxy(nursery, site(a={"configuration-snippet": f"limit_except GET {{ {rules} }}"}), GATEWAY)
    assert [await proxy.status("/a", method=each) for each in ("GET", "DELETE")] == [200, status]


async def start_behind_balancer(nursery, header="x-forwarded-for", recursive="on"):
    snippets = {
        "server-snippet": f"set_real_ip_from {CLIENT}; real_ip_header {header}; real_ip_recursive {recursive};",
        "configuration-snippet": "proxy_set_header x-client $remote_addr|$remote_port; deny 192.0.2.66;",
    }
    return await start_proxy(nursery, site(a=snippets), GATEWAY)


@pytest.mark.parametrize(("header", "client"), [("x-forwarded-for", "192.0.2.2|"), ("x-caller", "192.0.2.1|")])
async def test_the_address_and_port_of_a_client_behind_a_balancer(nursery, autojump_clock, header, client):
    proxy = await start_behind_balancer(nursery, header)
    await proxy.status("/a", {header: "192.0.2.1", header.title(): "192.0.2.2"})
    assert proxy.received("x-client") == client
    for sent, read in {"192.0.2.1:5": "192.0.2.1|5", "[fd00::1]:6": "fd00::1|6", "[fd00::1]": "fd00::1|"}.items():
        await proxy.status("/a", {header: sent})
        assert proxy.received("x-client") == read


@pytest.mark.parametrize(("recursive", "status"), [("on", 400), ("off", 200)])
async def test_trusted_addresses_cannot_hide_a_denied_one(nursery, autojump_clock, recursive, status):
    proxy = await start_behind_balancer(nursery, recursive=recursive)
    balancers = f",{CLIENT}" * (MAX_ADDRESSES - 1)
    assert await proxy.status("/a", {"x-forwarded-for": f"192.0.2.66,{CLIENT}{balancers}"}) == status
    assert await proxy.status("/a", {"x-forwarded-for": f"192.0.2.66,192.0.2.1{balancers}"}) == 200


async def test_a_snippet_replaces_headers_that_the_gateway_has_removed(nursery, autojump_clock):
    snippet = """more_set_input_headers "x-request-id: new" "x-user: ";
        proxy_set_header x-seen $http_x_request_id|$http_x_user;"""
    proxy = await start_proxy(nursery, site(a={"configuration-snippet": snippet}), GATEWAY)
    await proxy.status("/a", {"x-request-id": "forged", "x-user": "forged", "connection": "x-user"})
    assert (proxy.received("x-seen"), proxy.received("x-user")) == ("new|", None)


async def test_a_snippet_sees_the_groups_of_the_certificate_s_name(nursery, autojump_clock) -> None:
    annotations = {
        "auth-tls-secret": "default/site",
        "auth-tls-match-cn": "CN=(ann)",
        "server-snippet": "set $user $1;",
        "configuration-snippet": "proxy_set_header x-user $user;",
    }
    text = SETTING + certificate("site", "a.test") + ingress(annotations, tls=TLS)
    proxy = await start_proxy(nursery, text, GATEWAY, Secrets(site=SITE_SECRET))
    assert await proxy.status(port=443, context=ANN, server_name="a.test") == 200
    assert proxy.received("x-user") == "ann"


@pytest.mark.parametrize(
    ("annotations", "status"),
    [
        ({"auth-tls-verify-client": "on"}, 200),
        ({"auth-tls-secret": "default/site", "auth-tls-verify-client": "off", "auth-tls-match-cn": "CN=ann"}, 403),
    ],
)
async def test_settings_for_client_certificates_without_a_verification(nursery, autojump_clock, annotations, status):
    proxy = await start_proxy(nursery, site(a=annotations) + certificate("site", "a.test"), GATEWAY)
    assert await proxy.status("/a") == status


def test_a_depth_of_zero_allows_one_intermediate() -> None:
    text = (
        SETTING
        + certificate("site", "a.test")
        + ingress({"auth-tls-secret": "default/site", "auth-tls-verify-depth": "0"}, tls=TLS)
    )
    assert "max_intermediates=1" in repr(compile_snapshot(Mesh.of(documents(text)), GATEWAY))


async def start_with_certificates(nursery, annotations, more=""):
    protected = ingress({"auth-tls-secret": "default/site", **annotations}, tls=TLS)
    text = SETTING + certificate("site", "a.test") + protected + more
    return await start_proxy(nursery, text, GATEWAY, Secrets(site=SITE_SECRET))


async def test_no_error_page_of_the_server_replaces_the_refusal_of_a_certificate(nursery, autojump_clock):
    proxy = await start_with_certificates(
        nursery, {"server-snippet": "error_page 400 = @a; location @a { return 204; }"}
    )
    assert await proxy.status(port=443, context=tls_client(), server_name="a.test") == 400


@pytest.mark.parametrize(
    "annotations",
    [
        {"server-snippet": "rewrite ^/a(.) /b;", "auth-tls-match-cn": "CN=(ann)"},
        {"server-snippet": "location ~ ^/a(.) { error_page 410 = /b; return 410; }"},
    ],
    ids=["rewrite", "error page"],
)
async def test_the_second_check_of_a_certificate_keeps_the_groups(nursery, autojump_clock, annotations):
    proxy = await start_with_certificates(
        nursery, {"configuration-snippet": "proxy_set_header x-group $1;", **annotations}
    )
    await proxy.status("/ax", port=443, context=ANN, server_name="a.test")
    assert proxy.received("x-group") == "x"


async def test_only_an_acme_challenge_needs_no_certificate(nursery, autojump_clock):
    challenge = "/.well-known/acme-challenge/a"
    proxy = await start_with_certificates(nursery, {"ssl-redirect": "false"}, ingress({}, challenge, name="b"))
    assert [await proxy.status(each) for each in ("/", challenge)] == [400, 200]


def test_an_explanation_refuses_a_client_without_a_certificate():
    protected = ingress({"auth-tls-secret": "default/site", "ssl-redirect": "false"}, tls=TLS)
    snapshot = compile_for(GATEWAY, SETTING + certificate("site", "a.test") + protected, SERVICES)
    assert is_refused(snapshot, Direction.GATEWAY, Call.of("GET", "http://a.test/"))
    with_certificate = Call.of("GET", "https://a.test/", RequestOptions(tls="mtls"))
    [decision] = decide_all(snapshot, Direction.GATEWAY, with_certificate)
    assert [step.because for step in decision.steps if step.is_uncertain] == [
        "the gateway checks the client certificate"
    ]
