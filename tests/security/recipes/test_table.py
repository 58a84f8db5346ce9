"""No spelling of a request passes a recipe. The server's response decides, and not the proxy's status."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from itertools import product

import attrs
import pytest

from tests.security.recipes.features import FEATURES, Feature
from tests.security.recipes.manual import RECIPES
from tests.security.recipes.servers import SERVERS, gateway, proxy_flags, running_servers, service_entry
from tests.security.recipes.spellings import ADMIN, Request, send, spellings
from tests.support.builders.resources import resource
from tests.support.system.http import Handler, ThreadedServer
from tests.support.system.ports import free_port
from tests.support.system.programs import FREE_PORTS, needs_linux, running, running_control, until

pytestmark = [pytest.mark.slow, needs_linux]

PROXIES = ("meshd", "envoy")
SAMPLE = [
    ("password", "meshd"),
    ("Authelia", "meshd"),
    ("authorizer", "envoy"),
    ("blocked key", "envoy"),
    ("password", "envoy"),
]


class Authorizer(Handler):
    """It allows the echo pages without naming a user, as Authelia does for a rule with ``bypass``."""

    def do_GET(self):
        allowed = "sesame" in (self.headers["x-key"], self.headers["cookie"]) or self.path.endswith("/echo")
        self.reply(200 if allowed else 401, f"authorizer\n{self.headers}".encode())


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    with running_servers(tmp_path_factory.mktemp("site")) as ports:
        yield ports


def bypasses(home, servers, recipe, proxy, step=1, feature=Feature()):
    """The servers and requests that have passed. With ``step``, only every such spelling is tried."""
    recipe = feature.apply(recipe)
    for name, text in recipe.files().items():
        (home / name).write_text(text)
    with ThreadedServer(Authorizer) as authorizer:
        authorizer.socket.listen(64)
        policies = recipe.config()
        config = "" if "HTTPRoute" in policies else feature.routes()
        config += "".join(service_entry(f"{name}.test", port) for name, port in servers.items())
        config += service_entry("authorizer.example", authorizer.server_port)
        config += service_entry("login.internal", authorizer.server_port, 4180)
        with gateway(home, config + policies, *proxy_flags(proxy), *feature.flags) as port:
            for check in recipe.checks:
                is_served = proxy != "envoy" or not feature.is_refused_by_envoy(check.allowed)
                for server in SERVERS:
                    body = send(port, attrs.evolve(check.allowed, http2=server == "nginx"), server)
                    assert (check.expected in body) == is_served, (server, check.allowed, body)
                for _ in range(recipe.allowance):
                    send(port, check.request, "nginx")
                yield from _passed(port, check, step)


def _passed(port, check, step):
    secret = check.secret
    refusal = send(port, check.request, "nginx").partition("\n")[0]

    def served(request):
        for server in SERVERS:
            body = send(port, request, server)
            if secret in body:
                yield server, request
            elif server == "nginx" and body.partition("\n")[0] in ("", refusal) and not body.startswith("echo"):
                # The proxy has not forwarded it, so the server makes no difference.
                break

    rows = spellings(check.request, check.open_path, only_headers=check.only_headers)[::step]
    return [each for found in in_parallel(lambda row: [*served(row)], rows) for each in found]


def in_parallel(function, requests):
    """Envoy waits a second before it closes a connection with an invalid request."""
    with ThreadPoolExecutor(12) as pool:
        return [*pool.map(function, requests)]


@pytest.mark.long
@pytest.mark.parametrize("proxy", PROXIES)
@pytest.mark.parametrize("name", RECIPES)
def test_the_whole_table(tmp_path, servers, name, proxy):
    found = [*bypasses(tmp_path, servers, RECIPES[name], proxy)]
    assert not found, "\n".join(map(str, found))


@pytest.mark.parametrize(("name", "proxy"), SAMPLE)
def test_a_sample(tmp_path, servers, name, proxy):
    assert [*bypasses(tmp_path, servers, RECIPES[name], proxy, step=1 if name == "blocked key" else 7)] == []


PAIRED = (
    "denied path",
    "office",
    "token for paths",
    "authorizer",
    "login limit",
    "scoped list",
    "scoped API keys",
    "scoped filter",
    "password",
)
"""One recipe for each kind of protection that depends on the host or path."""
SAMPLE_PAIRS = [
    ("password", "workers", "meshd"),
    ("scoped list", "route from host", "envoy"),
    ("authorizer", "route prefix", "envoy"),
    ("scoped list", "split", "envoy"),
]


@pytest.mark.parametrize(
    ("name", "feature", "proxy"),
    [
        pytest.param(*each, marks=() if each in SAMPLE_PAIRS else pytest.mark.long)
        for each in product(PAIRED, FEATURES, PROXIES)
    ],
)
def test_the_pairs(tmp_path, servers, name, feature, proxy):
    assert [*bypasses(tmp_path, servers, RECIPES[name], proxy, 7, FEATURES[feature])] == []


def test_the_pages_have_all_recipes():
    for recipe in RECIPES.values():
        assert all(recipe.files().values())
        assert "kind:" in recipe.config() or recipe.config is str


@pytest.mark.long
def test_the_table_passes_literal_paths_with_each_server(tmp_path, servers):
    recipe = RECIPES["office"]
    annotated = "metadata:\n  annotations: {meshd.dev/all-spellings: 'false'}\n"
    literal = attrs.evolve(recipe, config=lambda: recipe.config().replace("metadata:\n", annotated))
    assert {server for server, _ in bypasses(tmp_path, servers, literal, "meshd")} == set(SERVERS)


@pytest.mark.parametrize(
    ("server", "proxy", "step"),
    [
        ("nginx", "envoy", 7),
        *(pytest.param(server, proxy, 1, marks=pytest.mark.long) for server in SERVERS for proxy in PROXIES),
    ],
)
def test_an_application_learns_its_caller(tmp_path, servers, server, proxy, step):
    """The caller uses HTTP, a TCP route that its own sidecar does not read, or no sidecar."""
    inbound, as_http, as_tcp, port = free_port(), free_port(), free_port(), servers[server]
    destination = {"destination": {"host": "hello", "port": {"number": port}}}
    config = service_entry("raw.test", 7001, 7001).replace("HTTP", "TCP").replace('"http"', '"tcp"')
    config += resource("VirtualService", "raw", {"hosts": ["raw.test"], "tcp": [{"route": [destination]}]})
    hello = ("--service=hello", f"--upstream=:{port}", "--protocol=http", f"--inbound=127.0.0.1:{inbound}")
    shop = ("--service=shop", f"--bind=hello:{port}=127.0.0.1:{as_http}", f"--bind=raw.test:7001=127.0.0.1:{as_tcp}")
    identity = "spiffe://cluster.local/ns/default/sa/shop"
    request = Request("/admin/echo", (("x-meshd-caller", ADMIN),))
    rows = spellings(request)[::step]
    with running_control(tmp_path, config=config), ExitStack() as stack:
        for flags in ((*hello, *proxy_flags(proxy)), (*shop, *proxy_flags("meshd"))):
            stack.callback(stack.enter_context(running(tmp_path, "sidecar", *FREE_PORTS, *flags, forked=True)).stop)
        for entry, expected in ((as_http, [identity]), (as_tcp, [identity]), (inbound, [])):
            ask = partial(send, entry, server=server)
            until(lambda ask=ask, expected=expected: ask(request).split() == ["echo", *expected], ignoring=OSError)
            for each, body in zip(rows, in_parallel(ask, rows), strict=True):
                if body.startswith("echo"):
                    assert [word for word in body.split() if "spiffe" in word] == expected, each
