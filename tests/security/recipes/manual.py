"""The protecting recipes, read from their pages. Only addresses, issuers and the selected workload are replaced."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping

import attrs
import yaml

from tests.security.recipes.servers import SERVERS
from tests.security.recipes.spellings import HOST, OFFICE, VISITOR, Request
from tests.support.builders.resources import resource
from tests.support.builders.tokens import Signer, basic
from tests.support.system.pages import example, read_page

RULES, LISTS, TOKENS = (
    "security/authorization-recipes.md",
    "security/allow-and-block-lists.md",
    "security/user-tokens.md",
)
AUTHORIZER, LOGIN = "security/external-authorization.md", "security/login-page.md"
PROTECT, FILTERS = "gateway/protect.md", "operate/python-filters.md"
SELECTOR = {"matchLabels": {"istio": "ingressgateway"}}
SIGNER = Signer()
TOKEN = (("authorization", f"Bearer {SIGNER.token(groups=['admin'])}"),)
NO_NORMALIZATION = resource(
    "ConfigMap", "istio", {"mesh": "pathNormalization: {normalization: NONE}"}, namespace="istio-system"
)
PUBLIC = Request("/public/page")


@attrs.frozen
class Check:
    """No spelling of ``request`` may get ``secret``, which is its page by default. ``allowed`` must get ``expected``."""

    request: Request
    allowed: Request = PUBLIC
    secret: str = ""
    expected: str = "served"
    open_path: str = "public"
    only_headers: bool = False
    """Whether the protection does not depend on the host and the path."""


@attrs.frozen
class Recipe:
    config: Callable[[], str]
    checks: list[Check]
    files: Callable[[], Mapping[str, str]] = dict
    allowance: int = 0
    """The requests that pass before the protection begins."""


def needs(path: str, headers=(), source: str = VISITOR) -> Check:
    return Check(Request(path), Request(path, tuple(headers), source=source))


def forges(*names: str, path: str = "/admin/echo", value: str = "forged") -> Check:
    return Check(Request(path, tuple((each, value) for each in names)), Request(path), value, "echo", only_headers=True)


ADMIN_PAGE = Check(Request("/admin/page"))
CLIENT_ADDRESS = Check(Request("/admin/page"), Request("/admin/page"), OFFICE, VISITOR, only_headers=True)
"""The authorizer's denial shows the headers that it has received."""


def block(page: str, *words: str, **fields) -> str:
    """The resources of a block for the gateway, with other ``fields`` in the last one. None removes a field."""
    text = example(page, *words).replace("203.0.113.0/24", f"{OFFICE}/32").replace("203.0.113.7", VISITOR)
    documents = list(yaml.safe_load_all(text))
    documents[-1]["spec"] = {key: value for key, value in (documents[-1]["spec"] | fields).items() if value is not None}
    for each in documents:
        spec = each.get("spec", {})
        if "selector" in spec:
            each["metadata"]["namespace"], spec["selector"] = "istio-system", SELECTOR
        for rule in spec.get("jwtRules", ()):
            rule.pop("jwksUri", None)
            rule |= {"issuer": "me", "jwks": SIGNER.jwks, "audiences": []}
    return yaml.safe_dump_all((each for each in documents if each["kind"] != "ServiceEntry"), explicit_start=True)


def fragment(page: str, *words: str):
    return yaml.safe_load(example(page, *words))


def cell(page: str, row: str, column: int = 1):
    (line,) = re.findall(rf"^\| `?{row}\b.*", read_page(page), re.MULTILINE)
    text = line.split("|")[column + 1].strip(" `")
    return cell(page, row) if text == "the same" else yaml.safe_load(text)


def deny(*rules) -> str:
    return block(RULES, "hello-admin", rules=list(rules))


def saved(page: str, name: str) -> str:
    return re.search(rf"\*\*[^*\n]*{re.escape(name)}\*\*.*?```\w+\n(.*?)```", read_page(page), re.DOTALL)[1]


def _allowed_paths() -> str:
    rule = fragment(RULES, "/orders/*")["spec"]["rules"][-1]
    return block(RULES, "/orders/*", rules=[{"to": rule["to"]}, *fragment(RULES, "/health")])


def _forward_authentication(column: int) -> str:
    documents = {each["kind"]: each for each in reversed([*yaml.safe_load_all(block(LOGIN, "extensionProviders"))])}
    mesh = yaml.safe_load(documents["ConfigMap"]["data"]["mesh"])
    fields = ("includeRequestHeadersInCheck", "includeAdditionalHeadersInCheck", "headersToUpstreamOnAllow")
    mesh["extensionProviders"][0]["envoyExtAuthzHttp"] |= {each: cell(LOGIN, each, column) for each in fields}
    documents["ConfigMap"]["data"]["mesh"] = json.dumps(mesh)
    return yaml.safe_dump_all(documents.values(), explicit_start=True)


def _external_auth(page: str) -> str:
    """The last rule of the route is repeated for each server."""
    *first, last = fragment(page, "ExternalAuth")["spec"]["rules"]
    host = {"group": "networking.istio.io", "kind": "Hostname", "port": 80}
    last["filters"][-1]["externalAuth"]["backendRef"] = {**host, "name": "authorizer.example"}
    rules = [
        last
        | {
            "matches": [{"headers": [{"name": "server", "value": each}]}],
            "backendRefs": [{**host, "name": f"{each}.test"}],
        }
        for each in SERVERS
    ]
    gateway = {"gatewayClassName": "istio", "listeners": [{"name": "http", "port": 80, "protocol": "HTTP"}]}
    route = block(page, "ExternalAuth", rules=json.loads(json.dumps([*first, *rules])))
    return route + resource("Gateway", "public", gateway, api="gateway.networking.k8s.io/v1")


def _login_limit() -> str:
    """All servers answer GET, and no request is added during the test."""
    limit = yaml.safe_load(example("traffic/rate-limits.md", "/login").replace("POST", "GET"))[-1]
    return block("traffic/rate-limits.md", "name: customers", limits=[limit | {"per": "hour"}])


def _login(*trusted: str) -> list[Check]:
    return [needs("/admin/page", [("cookie", "sesame")]), CLIENT_ADDRESS, forges(*trusted)]


def _plans() -> dict[str, str]:
    """The client names its plan itself, so only the path is a protection: here, all other plans are free."""
    return {"plans.py": saved(FILTERS, "plans.py").replace('== "free"', '!= "paid"')}


FREE_PLAN = needs("/reports/page", [("x-plan", "paid")])
FROM_OFFICE = needs("/admin/page", source=OFFICE)
BLOCKED_KEY = forges("x-api-key", value="key-7")
KEY = (("x-api-key", "key-1"),)
RECIPES = {
    "no policy": Recipe(str, [forges("x-real-ip", "x-envoy-external-address", "x-meshd-caller")]),
    "allowed paths": Recipe(
        _allowed_paths, [Check(Request("/admin/page"), Request("/orders/page"), open_path="orders")]
    ),
    "denied path": Recipe(lambda: block(RULES, "hello-admin"), [ADMIN_PAGE]),
    "denied method": Recipe(
        lambda: deny(cell(RULES, "everything except GET for a path")),
        [attrs.evolve(forges("x-http-method-override", value="DELETE"), only_headers=False)],
    ),
    "required header": Recipe(
        lambda: deny(cell(RULES, "requests without a header")), [needs("/admin/page", [("x-tenant", "a")])]
    ),
    "denied header": Recipe(
        lambda: deny({"when": [{"key": "request.headers[x-api-key]", "values": ["key-7"]}]}), [BLOCKED_KEY]
    ),
    "office": Recipe(lambda: block(RULES, "name: addresses"), [FROM_OFFICE]),
    "no normalization": Recipe(lambda: block(RULES, "name: addresses") + NO_NORMALIZATION, [FROM_OFFICE]),
    "old client": Recipe(
        lambda: block("security/mutual-tls.md", "only-old-client").replace("10.0.0.9", OFFICE), [FROM_OFFICE]
    ),
    "client certificate": Recipe(
        lambda: block("gateway/client-certificates-and-passthrough.md", "admin-certificate"), [ADMIN_PAGE]
    ),
    "block list": Recipe(lambda: block(LISTS, "name: blocked", url=None), [FROM_OFFICE]),
    "mapped address": Recipe(
        lambda: block(LISTS, "name: blocked", url=None, entries=[f"::ffff:{VISITOR}"]), [FROM_OFFICE]
    ),
    "CDN": Recipe(
        lambda: block(LISTS, "name: blocked", url=None, action="ALLOW", by="source.ip", entries=[OFFICE]), [FROM_OFFICE]
    ),
    "blocked key": Recipe(
        lambda: block(LISTS, "name: blocked", url=None, by="request.headers[x-api-key]", entries=["key-7"]),
        [BLOCKED_KEY],
    ),
    "API keys": Recipe(
        lambda: block(LISTS, "partners.txt"),
        [needs("/api/page", KEY)],
        lambda: {"partners.txt": "key-1\n"},
    ),
    "token": Recipe(lambda: block(TOKENS, "YOUR-CLIENT-ID"), [needs("/admin/page", TOKEN)]),
    "token for paths": Recipe(
        lambda: block(TOKENS, "with-token"), [needs("/api/page", TOKEN), needs("/admin/page", TOKEN)]
    ),
    "MCP": Recipe(lambda: block(TOKENS, "www-authenticate"), [needs("/mcp", TOKEN)]),
    "claims": Recipe(
        lambda: block(TOKENS, "YOUR-CLIENT-ID", jwtRules=[fragment(TOKENS, "outputClaimToHeaders")]),
        [forges("x-user", "x-email")],
    ),
    "caller header": Recipe(
        lambda: block(
            "traffic/headers-and-urls.md",
            "x-caller",
            "HeaderPolicy",
            rules=fragment("traffic/headers-and-urls.md", "x-caller", "HeaderPolicy")["spec"]["rules"][:1],
        ),
        [forges("x-caller")],
    ),
    "authorizer": Recipe(
        lambda: block(AUTHORIZER, "extensionProviders"),
        [
            needs("/admin/page", [("x-key", "sesame")]),
            CLIENT_ADDRESS,
            forges("x-user"),
            forges("x-user", path="/public/echo"),
        ],
    ),
    "ExternalAuth": Recipe(lambda: _external_auth(AUTHORIZER), _login("x-user")),
    "oauth2-proxy": Recipe(lambda: block(LOGIN, "extensionProviders"), _login("x-auth-request-email")),
    "oauth2-proxy route": Recipe(lambda: _external_auth(LOGIN), _login("x-auth-request-email")),
    "Authelia": Recipe(lambda: _forward_authentication(1), _login("remote-user", "remote-groups")),
    "authentik": Recipe(lambda: _forward_authentication(2), _login("x-authentik-username")),
    "Lua": Recipe(lambda: block("operate/lua.md", "name: api-key"), [needs("/admin/page", KEY)]),
    "login limit": Recipe(_login_limit, [needs("/login", source=OFFICE)], allowance=5),
    "scoped list": Recipe(lambda: block("security/scopes.md", "name: office", entries=[OFFICE]), [FROM_OFFICE]),
    "scoped page": Recipe(
        lambda: (
            block("security/scopes.md", "name: office", entries=[OFFICE], to=[{"operation": {"paths": ["/mcp"]}}])
            + NO_NORMALIZATION
        ),
        [needs("/mcp", source=OFFICE)],
    ),
    "scoped API keys": Recipe(
        lambda: block(LISTS, "partners.txt", to=[{"operation": {"notPaths": ["/public/*"]}}]),
        [needs("/api/page", KEY)],
        lambda: {"partners.txt": "key-1\n"},
    ),
    "filter": Recipe(lambda: block(FILTERS, "name: plans"), [FREE_PLAN], _plans),
    "scoped filter": Recipe(
        lambda: block(FILTERS, "name: plans", to=[{"operation": {"hosts": [HOST], "paths": ["/reports/*"]}}]),
        [FREE_PLAN],
        _plans,
    ),
    "password": Recipe(
        lambda: example(PROTECT, "kind: Password"),
        [needs("/account/page", basic("admin:a-long-random-password").items())],
    ),
}
