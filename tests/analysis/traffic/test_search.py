"""Calls that depend on unrecorded values fail for all of them, pass for all of them, or are unknown."""

from __future__ import annotations

import itertools
import json
import random
from collections.abc import Callable, Iterable
from functools import partial
from unittest.mock import patch

import attrs
import pytest

from meshd.analysis.explain import routing
from meshd.analysis.traffic.comparison import Comparison, compare
from meshd.analysis.traffic.narrowing import Narrowing
from meshd.analysis.traffic.outcomes import CallOutcome
from meshd.analysis.traffic.search import VariantSearch
from meshd.analysis.traffic.simulation import CallConfiguration, Callers
from meshd.analysis.traffic.values import TOKEN, Part, Place, distinct_paths
from meshd.analysis.traffic.variants import PossibleRequest
from meshd.protocol.messages.calls import CallKind, RecordedCalls
from meshd.protocol.snapshot import matching
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from tests.support.builders.resources import app_policy, deployment, resource
from tests.support.builders.traffic import GET, HOST, INGRESS, PAGE, SERVICES, configuration, policy, routes
from tests.support.seeds import more_seeds

pytestmark = pytest.mark.slow

V1, V2, MISSING = (f"route: [{{destination: {{host: reviews, subset: {name}}}}}]" for name in ("v1", "v2", "v9"))
AT_DOOR = CallKind(
    "shop.example.com", 443, "", "GET", "/api/a", gateway="istio-system/istio-ingressgateway", status=200
)


def compared(old: str, new: str, kind: CallKind = GET) -> Comparison:
    before, after = (configuration(*filter(None, (SERVICES, text))) for text in (old, new))
    return compare(before, after, [RecordedCalls(kind, 100, 1.0, 2.0, (100.0,), (100,))])


def result_of(comparison: Comparison) -> str:
    return "fails" if comparison.failing else "unknown" if comparison.unknown else "passes"


def joined(*texts: str) -> str:
    return "\n---\n".join(texts)


def named(text: str, name: str) -> str:
    return text.replace("{name: reviews}", f"{{name: {name}}}")


def when(key: str, *values: str, field: str = "values") -> str:
    return f'{{when: [{{key: "{key}", {field}: {list(values)}}}]}}'


def allow(*rules: str) -> str:
    return policy(f"[{', '.join(rules)}]")


def deny(*rules: str) -> str:
    return named(policy(f"[{', '.join(rules)}]", "DENY"), "denied")


def source(field: str, *values: str) -> str:
    return f"{{from: [{{source: {{{field}: {list(values)}}}}}]}}"


def operation(field: str, *values: str) -> str:
    return f"{{to: [{{operation: {{{field}: {list(values)}}}}}]}}"


def own(kind: str, *fields: str) -> str:
    return app_policy(kind, "reviews", *fields, api="meshd.dev/v1")


def tokens(*issuers: str, more: str = "") -> str:
    rules = ", ".join(f"{{issuer: {each}, jwksUri: 'https://{each}.example/keys'{more}}}" for each in issuers)
    return app_policy("RequestAuthentication", "reviews", f"jwtRules: [{rules}]")


def authorizer(path: str) -> str:
    providers = "extensionProviders: [{name: login, envoyExtAuthzHttp: {service: login.example, port: 80}}]"
    ports = "ports: [{number: 80, name: http, protocol: HTTP}]"
    entry = resource("ServiceEntry", "login", f"{{hosts: [login.example], resolution: DNS, {ports}}}")
    mesh = f"apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: istio, namespace: istio-system}}\ndata: {{mesh: '{providers}'}}"
    return joined(mesh, entry, policy(f"[{operation('paths', path)}]", "CUSTOM, provider: {name: login}"))


def at_door(text: str) -> str:
    selected = text.replace("app: reviews", "istio: ingressgateway")
    return joined(INGRESS, selected.replace("{name: reviews}", "{name: door, namespace: istio-system}"))


def users(*names: str, resource_name: str = "reviews") -> str:
    lines = [f"{name}:$2y$05${'a' * 21}e{'b' * 30}C" for name in names]
    return own("Password", f"users: {lines}").replace("name: reviews", f"name: {resource_name}")


def keys(action: str, *entries: str) -> str:
    secret = f"apiVersion: v1\nkind: Secret\nmetadata: {{name: keys}}\nstringData: {{entries: {json.dumps(chr(10).join(entries))}}}"
    return joined(secret, own("AccessList", f"action: {action}, by: 'request.headers[x-api-key]', secret: keys"))


def limit(requests: int) -> str:
    return own("RateLimit", f"limits: [{{requests: {requests}, per: second}}]")


def by_expression(*patterns: str, field: str = "headers: {x-tenant: %s}", last: str = "") -> str:
    matches = (field % f"{{regex: '{each}'}}" for each in patterns)
    rules = [f"{{match: [{{{each}}}], {V1}}}" for each in matches]
    return routes(f"[{', '.join([*rules, f'{{{last}}}'] if last else rules)}]")


by_path = partial(by_expression, field="uri: %s")
REFUSAL = "directResponse: {status: 403}"
BOT = "(?i)[a-z]*bot[a-z0-9]*"
MANY = [f".*{word}.*" for word in ("ann", "ben", "eve", "ida", "joe", "kim", "leo", "max", "ned", "pam", "sue", "zoe")]


def refusing(text: str) -> str:
    """The same routes, but the last one with an expression refuses."""
    return REFUSAL.join(text.rsplit(V1, 1))


def rewriting(pattern: str) -> str:
    rewrite = f"rewrite: {{uriRegexRewrite: {{match: '{pattern}', rewrite: /new}}}}"
    return joined(routes(f"[{{{rewrite}, {V1}}}]"), allow(operation("paths", "/new")))


TENANT = when("request.headers[x-tenant]", "acme")
OTHER_TENANT = when("request.headers[x-tenant]", "acme", field="notValues")
GROUP = when("request.auth.claims[groups]", "staff")
PAIRS = [
    TENANT.replace("[{key", f'[{{key: "request.headers[a{n}]", values: [a]}}, {{key').replace("x-tenant", f"b{n}")
    for n in range(20)
]
PASSWORD = own("Password", "secret: users")
CANARY = "{match: [{headers: {canary: {exact: 'yes'}}}], %s}"
IN_HEADER = ", fromHeaders: [{name: x-jwt}], audiences: [shop]"
DRY_RUN = "{name: reviews, annotations: {istio.io/dry-run: 'true'}}"
SECOND_VERSION = deployment("reviews-v2", "app: reviews, version: v2", "serviceAccountName: reviews")
SECOND_CALLER = deployment("page-v2", "app: page, version: v2", "serviceAccountName: page")
CASES = {
    "a new header": ("", allow(TENANT), "unknown"),
    "every value of a header": ("", deny(TENANT, OTHER_TENANT), "fails"),
    "no value of a header": ("", allow(TENANT, OTHER_TENANT), "passes"),
    "the value that was needed": (allow(TENANT), allow(OTHER_TENANT), "fails"),
    "a renamed policy": (allow(TENANT), named(allow(TENANT), "other"), "passes"),
    "a wider policy": (allow(TENANT), allow(TENANT, source("ipBlocks", "10.0.0.0/8")), "passes"),
    "a dry run": ("", allow(TENANT).replace("{name: reviews}", DRY_RUN), "passes"),
    "forty headers as before": (allow(*PAIRS), joined(allow(*PAIRS[::-1]), deny(operation("methods", "PUT"))), "passes"),
    "one rule less of twenty": (allow(*PAIRS), allow(*PAIRS[1:]), "unknown"),
    "one of two workloads": (SECOND_VERSION, joined(SECOND_VERSION, allow(TENANT).replace("app: reviews", "version: v2")), "unknown"),
    "a canary": ("", routes(f"[{CANARY % V2}, {{{V1}}}]"), "passes"),
    "a missing canary": ("", routes(f"[{CANARY % MISSING}, {{{V1}}}]"), "unknown"),
    "two ways to fail": ("", routes(f"[{CANARY % MISSING}]"), "fails"),
    "a query": ("", routes(f"[{{match: [{{queryParams: {{a: {{regex: '[0-9]+'}}}}}}], {V1}}}]"), "unknown"),
    "a similar expression": (by_expression("[a-z]+"), by_expression("[a-z]{1,50}"), "unknown"),
    "a similar expression before a missing subset": (by_expression("[a-z]+", last=MISSING), by_expression("[a-p0-9x]+", last=MISSING), "unknown"),
    "a similar expression before a default": (by_expression("[a-z]+", last=V2), by_expression("[a-z]{1,50}", last=V2), "passes"),
    "expressions with a rare common value": (by_expression("a.*z"), by_expression(".*bc.*"), "unknown"),
    "one more alternative": (by_expression("^(ann|ben)$"), by_expression("^(ann|ben|eve)$"), "passes"),
    "a failing expression that comes first": (by_expression("a.*z", ".*bc.*").replace(f"c.*'}}}}}}], {V1}", f"c.*'}}}}}}], {MISSING}"), by_expression(".*bc.*", "a.*z").replace(V1, MISSING, 1), "unknown"),
    "working expressions in another order": (by_expression("a.*z", ".*bc.*"), by_expression(".*bc.*", "a.*z"), "passes"),
    "one more expression": (by_expression("[a-z]+"), by_expression("[a-z]+", "[0-9]+"), "passes"),
    "an expression as before": (by_expression("[a-z]+"), by_expression("[a-z]+").replace(V1, f"timeout: 5s, {V2}"), "passes"),
    "a prefix that may hide an expression": (by_expression(".*-eu"), by_expression("ab.*", ".*-eu").replace(V1, MISSING, 1), "unknown"),
    "an expression in the place of a prefix": (by_expression("a.*"), by_expression("a[^z]*"), "unknown"),
    "a similar expression for a path": (by_path("/reviews/[0-9]+"), by_path("/reviews/[0-9]{1,99}"), "unknown"),
    "an expression for most segments": ("", by_path("/reviews/[0-9a-zA-Z@-]+"), "unknown"),
    "an expression for all segments": ("", by_path("/reviews/[^/]+"), "passes"),
    "an expression for a path before a default": (by_path("/reviews/[0-9]+", last=V2), by_path("/reviews/[0-9]{1,99}", last=V2), "passes"),
    "an expression for other paths": (by_path("/reviews/[0-9]+", "/a/[0-9]+"), by_path("/reviews/[0-9]+", "/a/[0-8]+"), "passes"),
    "a policy beside an expression": (joined(by_path("/reviews/[0-9]+"), allow(operation("paths", "/*"))), joined(by_path("/reviews/[0-9]+"), allow(operation("paths", "/reviews/{*}"))), "passes"),
    "a refusal behind a similar expression": (by_expression("[a-z]+", last=V2), refusing(by_expression("[a-z]+", BOT, last=V2)), "unknown"),
    "a refusal behind a wider expression": (by_expression("\\w+", last=V2), refusing(by_expression("\\w+", BOT, last=V2)), "passes"),
    "a working route behind a similar expression": (by_expression("[a-z]+", last=V2), by_expression("[a-z]+", BOT, last=V2), "passes"),
    "a hidden route that begins to refuse": (by_expression("[a-z]+", BOT), refusing(by_expression("[a-z]+", BOT)), "unknown"),
    "a removed route that has hidden a refusal": (refusing(by_expression("[a-z]+", "[a-z]{7}", BOT, last=V2)), refusing(by_expression("[a-z]{1,60}", BOT, last=V2)), "unknown"),
    "a default that begins to refuse": (by_expression("|.{0,8}|.{20,}", last=V2), by_expression("|.{0,8}|.{20,}", last=REFUSAL).replace("[{match", f"[{{match: [{{withoutHeaders: {{x-tenant: {{}}}}}}], {V1}}}, {{match"), "unknown"),
    "a hidden refusal for a parameter": (by_expression("[a-z]+", field="queryParams: {q: %s}", last=V2), refusing(by_expression("[a-z]+", BOT, field="queryParams: {q: %s}", last=V2)), "unknown"),
    "a hidden refusal for a segment": (by_path("/reviews/[a-z0-9]+", last=V2), refusing(by_path("/reviews/[a-z0-9]+", "(?i)/reviews/b[0-9]{3}", last=V2)), "unknown"),
    "a refusal for names in the place of a segment": ("", refusing(by_path("/reviews/(?i:admin|v[0-9]|1\\.0|[a-z]{3,20})", last=V2)), "passes"),
    "an equal expression": (by_expression("[0-9]+"), by_expression("^\\d\\d*$"), "passes"),
    "a wider expression": (by_expression("[a-z]+"), by_expression("(?i)[a-z0-9]+"), "passes"),
    "another word": (by_expression(".*\\bbot\\b.*"), by_expression(".*\\b(bot|spider)\\b.*"), "passes"),
    "a narrower rewrite": (rewriting("^/reviews/.*"), rewriting("^/reviews/[0-9]{1,3}$"), "unknown"),
    "an equal rewrite": (rewriting("^/reviews/.*"), rewriting("^/reviews/[^/]+"), "passes"),
    "too many working expressions": (by_expression(*MANY[1:], last=V2), by_expression(*MANY, last=V2), "passes"),
    "too many expressions with a refusal": (refusing(by_expression(*MANY, last=V2)), refusing(by_expression(*MANY[:-1], "zed", last=V2)).replace("zed", ".*zoe.+"), "unknown"),
    "a quoted text": (by_expression("[a-z]+", last=V2), refusing(by_expression("[a-z]+", "(?i)\\Qbot\\E", last=V2)), "unknown"),
    "labels of callers": (SECOND_CALLER, joined(SECOND_CALLER, routes(f"[{{match: [{{sourceLabels: {{version: v2}}}}], {V1}}}, {{{MISSING}}}]")), "unknown"),
    "a timeout among the durations": ("", routes(f"[{{timeout: 0.09s, {V1}}}]"), "unknown"),
    "addresses": ("", deny(source("ipBlocks", "10.0.0.0/8")), "unknown"),
    "more addresses": (allow(source("ipBlocks", "10.1.0.0/16")), allow(source("ipBlocks", "10.0.0.0/8")), "passes"),
    "other addresses": (allow(source("ipBlocks", "10.1.0.0/16")), allow(source("ipBlocks", "10.2.0.0/16")), "fails"),
    "forwarded addresses": ("", allow(source("remoteIpBlocks", "10.0.0.0/8")), "unknown"),
    "destination addresses": ("", allow(when("destination.ip", "10.0.0.0/8")), "unknown"),
    "a folded segment": ("", deny(operation("paths", "*.png")), "unknown"),
    "all folded segments": ("", allow(operation("paths", "/reviews/{*}")), "passes"),
    "a name in the place of a folded segment": ("", deny(operation("paths", "/reviews/admin")), "passes"),
    "one name of the service": ("", allow(operation("hosts", "reviews:9080")), "unknown"),
    "all names of the service": ("", allow(operation("hosts", "reviews*")), "passes"),
    "new tokens": ("", tokens("a"), "unknown"),
    "a second issuer": (tokens("a"), tokens("a", "b"), "passes"),
    "a removed issuer": (tokens("a", "b"), tokens("a"), "unknown"),
    "other keys": (tokens("a"), tokens("a").replace("/keys", "/new"), "unknown"),
    "a claim": (tokens("a"), joined(tokens("a"), allow(GROUP)), "unknown"),
    "a claim without tokens": ("", allow(GROUP), "fails"),
    "a second member of a claim": (joined(tokens("a"), allow(GROUP)), joined(tokens("a"), allow(GROUP), deny(GROUP.replace("staff", "guests"))), "unknown"),
    "a token in another header": (joined(tokens("a", more=IN_HEADER), allow(source("requestPrincipals", "*"))), joined(tokens("a", more=IN_HEADER), allow(TENANT.replace("acme", "*")), deny(TENANT.replace("acme", "*"))), "fails"),
    "a new password": ("", PASSWORD, "unknown"),
    "a password as before": (PASSWORD, joined(PASSWORD, routes(f"[{{timeout: 5s, {V1}}}]")), "passes"),
    "a password as before, and a denial": (PASSWORD, joined(PASSWORD, allow()), "fails"),
    "other passwords": (PASSWORD, PASSWORD.replace("users", "others"), "unknown"),
    "a new user": (users("ann"), users("ann", "ben", resource_name="renamed"), "passes"),
    "a removed user": (users("ann", "ben"), users("ann"), "unknown"),
    "another allowed key": (keys("ALLOW", "a"), keys("ALLOW", "a", "b"), "passes"),
    "a removed key": (keys("ALLOW", "a", "b"), keys("ALLOW", "a"), "unknown"),
    "another denied key": (keys("DENY", "a"), keys("DENY", "a", "b"), "unknown"),
    "a key that is no longer denied": (keys("DENY", "a", "b"), keys("DENY", "a"), "passes"),
    "a list": ("", own("AccessList", "action: DENY, entries: [10.0.0.0/8]"), "unknown"),
    "a shorter list": (own("AccessList", "action: DENY, entries: [10.0.0.1, 10.0.0.2]"), own("AccessList", "action: DENY, entries: [10.0.0.1]"), "passes"),
    "a list at a URL": ("", own("AccessList", "action: DENY, url: 'https://lists.example/a'"), "unknown"),
    "an authorizer": ("", authorizer("/reviews/*"), "unknown"),
    "an authorizer for other paths": ("", authorizer("/admin/*"), "passes"),
    "an authorizer for fewer paths": (authorizer("/*"), authorizer("/reviews/*"), "passes"),
    "an adapter": ("", own("Adapter", "file: hours.py, name: Hours"), "unknown"),
    "a rate limit": ("", limit(10), "unknown"),
    "a higher rate limit": (limit(5), limit(10), "passes"),
    "a rate limit above all calls": ("", limit(100), "passes"),
}  # fmt: skip
STRICT = resource("PeerAuthentication", "default", "{mtls: {mode: STRICT}}")
SECRET, FOLDED = (attrs.evolve(GET, headers=(("x-tenant", value),)) for value in ("***", "*"))
OTHER_KINDS = {
    "a masked header": ("", allow(TENANT), "unknown", SECRET),
    "a masked header is present": ("", allow(TENANT.replace("acme", "*")), "passes", SECRET),
    "a folded header": ("", allow(TENANT.replace("acme", "1234")), "unknown", FOLDED),
    "a folded header is no name": ("", allow(TENANT), "fails", FOLDED),
    "an expression for a masked header": ("", by_expression("[^z]+"), "unknown", SECRET),
    "an expression for a recorded header": (by_expression("[a-z]+"), by_expression("[a-z]{1,50}"), "passes", attrs.evolve(GET, headers=(("x-tenant", "acme"),))),
    "a hidden refusal for a masked header": (by_expression("[a-z]+", last=V2), refusing(by_expression("[a-z]+", BOT, last=V2)), "unknown", SECRET),
    "a hidden refusal for a folded header": (by_expression("[a-z0-9]+", last=V2), refusing(by_expression("[a-z0-9]+", BOT, last=V2)), "unknown", FOLDED),
    "a hidden refusal for any path": (by_path("/[a-z]+", last=V2), refusing(by_path("/[a-z]+", f"/{BOT}", last=V2)), "unknown", attrs.evolve(GET, path="*")),
    "too many paths": ("", deny(operation("paths", "/admin")), "unknown", attrs.evolve(GET, path="*")),
    "addresses of connections": ("", deny(source("remoteIpBlocks", "10.0.0.0/8")), "unknown", CallKind(HOST, 5432, PAGE)),
    "addresses at a gateway": (INGRESS, at_door(allow(source("remoteIpBlocks", "10.0.0.0/8"))), "unknown", AT_DOOR),
    "the server name of the site": (INGRESS, at_door(allow(when("connection.sni", "shop.example.com"))), "passes", AT_DOOR),
    "another server name": (INGRESS, at_door(allow(when("connection.sni", "blog.example.com"))), "fails", AT_DOOR),
    "an unrelated change for a removed service": ("", STRICT.replace("default}", "default, namespace: other}"), "passes", attrs.evolve(GET, service="gone.default.svc.cluster.local")),
}  # fmt: skip


@pytest.mark.parametrize("name", [*CASES, *OTHER_KINDS])
def test_the_result_of_a_change(name: str) -> None:
    old, new, expected, *kind = CASES.get(name) or OTHER_KINDS[name]
    comparison = compared(old, new, *kind)
    assert result_of(comparison) == expected, comparison
    assert not comparison.unevaluated


def test_the_message_names_the_missing_value_but_no_secret() -> None:
    comparison = compared("", allow(TENANT))
    (reason,) = comparison.unknown
    assert reason.missing == (
        "100 calls (page → reviews GET /reviews/*) may fail: AuthorizationPolicy default/reviews depends on the header"
        " x-tenant, which the record does not have"
    )
    assert "acme" not in repr(comparison)


def tenant_routes(count: int, header: str = "x-tenant") -> str:
    matches = (f"{{headers: {{{header.format(n)}: {{exact: t{n}}}}}}}" for n in range(count))
    rules = "".join(f"{{name: r{n}, match: [{each}], {(V2, V1)[n % 2]}}}, " for n, each in enumerate(matches))
    return routes(f"[{rules}{{{V1}}}]")


def tenant_rules(count: int) -> str:
    return allow(*(TENANT.replace("acme", f"t{n}") for n in range(count)))


@pytest.mark.parametrize("make", [tenant_routes, partial(tenant_routes, header="x-{}"), tenant_rules])
def test_more_rules_with_the_same_results_need_no_more_evaluations(make: Callable[[int], str]) -> None:
    def evaluations(count: int) -> int:
        with patch.object(CallConfiguration, "outcome", autospec=True, side_effect=CallConfiguration.outcome) as spy:
            assert result_of(compared(make(count), make(count + 1))) == "passes"
        return spy.call_count

    assert evaluations(40) == evaluations(4)


def test_an_evaluation_neither_compiles_nor_explains_all_routes() -> None:
    compiled = patch.object(routing, "CompiledVirtualHost", wraps=routing.CompiledVirtualHost)
    explained = patch.object(matching, "mismatch_reason", wraps=matching.mismatch_reason)
    with compiled as compilations, explained as explanations:
        assert result_of(compared(tenant_routes(40), tenant_routes(41))) == "passes"
    assert compilations.call_count <= 6
    assert explanations.call_count < 40


UNIVERSE = {
    "x-a": (Part(Place.HEADER, "x-a"), (None, "a", "b", "az", "zb", "azb", "z")),
    "x-b": (Part(Place.HEADER, "x-b"), (None, "a", "z")),
    "locks": (Part(Place.CLIENT), ("10.1.2.3", "10.2.0.1", "11.0.0.1")),
    "/reviews": (Part(Place.PATH), ("/reviews/7", "/reviews/42", "/reviews/43")),
    "queryParams": (Part(Place.QUERY, "q"), (None, "1", "2")),
    "rincipals": (TOKEN, (None, "a/anna", "a/ben")),
}
"""For each word of a resource, a part with a value of each class that the random rules can tell apart."""


def random_rule(rng: random.Random) -> str:
    def negated(field: str) -> str:
        return rng.choice((field, field, f"not{field[0].upper()}{field[1:]}"))

    sources = [
        f"{negated('ipBlocks')}: [{rng.choice(('10.0.0.0/8', '10.1.0.0/16'))}]",
        f"{negated('requestPrincipals')}: ['{rng.choice(('*', 'a/anna'))}']",
        f"namespaces: [{rng.choice(('default', 'other'))}]",
    ]
    conditions = [
        f"{{key: 'request.headers[x-a]', {negated('values')}: {rng.sample(['a', 'b', 'a*', '*b', '*'], rng.randint(1, 2))}}}",
        f"{{key: 'request.headers[x-b]', {negated('values')}: ['{rng.choice('a*')}']}}",
    ]
    fields = [
        f"from: [{', '.join(f'{{source: {{{each}}}}}' for each in rng.sample(sources, rng.randint(1, 2)))}]",
        f"to: [{{operation: {{{negated('paths')}: ['/reviews/{rng.choice(('42', '4*', '*'))}']}}}}]",
        f"when: [{', '.join(rng.sample(conditions, rng.randint(1, 2)))}]",
    ]
    return f"{{{', '.join(rng.sample(fields, rng.randint(1, 2)))}}}"


def random_route(rng: random.Random) -> str:
    conditions = [
        f"{rng.choice(('headers', 'withoutHeaders'))}: {{x-a: {{{rng.choice(('exact', 'prefix'))}: a}}}}",
        "queryParams: {q: {exact: '1'}}",
        "uri: {prefix: /reviews/4}",
    ]
    match = ", ".join(rng.sample(conditions, rng.randint(1, 2)))
    return f"{{match: [{{{match}}}], {rng.choice((V1, V2, MISSING))}}}"


def random_change(rng: random.Random) -> list[str]:
    """Two configurations that differ in one or two rules."""
    makers = (random_rule, random_rule, random_route)
    lists = [[make(rng) for _ in range(rng.randint(0, most))] for make, most in zip(makers, (3, 1, 2), strict=True)]
    texts = []
    for _ in range(2):
        allowed, denied, matched = lists
        resources = (tokens("a"), allowed and allow(*allowed), denied and deny(*denied))
        texts.append(joined(*filter(None, resources), routes(f"[{', '.join([*matched, f'{{{V1}}}'])}]")))
        for index in rng.sample(range(3), rng.randint(1, 2)):
            kept = rng.sample(lists[index], max(0, len(lists[index]) - rng.randint(0, 1)))
            lists[index] = kept + [makers[index](rng)] * rng.randint(0, 1)
    return texts


Outcomes = set[tuple[tuple[object, ...], ...]]


def outcomes_by_brute_force(search: VariantSearch, text: str) -> Outcomes:
    domains = {UNIVERSE["/reviews"][0]: ("/reviews/7",)} | dict(each for word, each in UNIVERSE.items() if word in text)
    requests = (PossibleRequest(dict(zip(domains, each, strict=True))) for each in itertools.product(*domains.values()))
    return summarized((search.before.outcome(GET, each), search.after.outcome(GET, each)) for each in requests)


def summarized(pairs: Iterable[tuple[CallOutcome, CallOutcome]]) -> Outcomes:
    return {tuple((each.served, each.best.status, each.best.destination) for each in pair) for pair in pairs}


def assert_agrees_with_brute_force(old: str, new: str) -> None:
    configs = (configuration(SERVICES, text) for text in (old, new))
    before, after = (Narrowing(each, Callers(each)).to([GET]) for each in configs)
    search = VariantSearch(before, after)
    expected = outcomes_by_brute_force(search, old + new)
    change = f"{old}\n=====\n{new}"
    # Most lost requests do not change the result, so the test compares all pairs of outcomes.
    assert summarized((each.before, each.after) for each in search.variants(GET).found) >= expected, change
    if served := {is_served for (was_served, *_), (is_served, *_) in expected if was_served}:
        result = "unknown" if len(served) == 2 else "passes" if True in served else "fails"
        assert result_of(compared(old, new)) == result, change


@pytest.mark.parametrize("seed", [*range(4), *more_seeds()])
def test_random_changes_have_the_result_of_brute_force(seed: int) -> None:
    assert_agrees_with_brute_force(*random_change(random.Random(seed)))


def test_a_value_with_a_prefix_and_a_suffix_is_found() -> None:
    assert_agrees_with_brute_force(*(allow(when("request.headers[x-a]", each)) for each in ("a*", "*b")))


def test_a_segment_that_a_rewrite_adds_is_not_variable() -> None:
    match = StringMatch(MatchKind.EXACT, "/v/7/a")
    assert distinct_paths("/a", "/v/0/a", (match,)) == distinct_paths("/a", "/v/0/a", ())
