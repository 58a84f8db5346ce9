"""Finds rewrites that lead around a protection, or that end its exemption. Pure.

A proxy tests all paths that a request has inside this proxy. It does not know the rewrites of another proxy, or that
another request ends at the same page. So this module follows sample requests from a gateway to the application.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from itertools import product, zip_longest
from typing import Any, Final

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, finding_of
from meshd.analysis.analyzers.index import destinations
from meshd.config.compiler.policies.authz import path_match, string_match
from meshd.config.compiler.routes.matches import ANY_PATH, route_match
from meshd.config.documents.publish import INGRESS_SELECTOR
from meshd.config.extensions.access_list import AccessList
from meshd.config.extensions.adapter import Adapter
from meshd.config.extensions.header_policy import HeaderPolicy, HeaderRule
from meshd.config.extensions.password import Password
from meshd.config.extensions.rate_limit import RateLimit
from meshd.config.kinds.fields import TRUE
from meshd.config.kinds.networking.proxies import Gateway
from meshd.config.kinds.networking.virtual_service import HTTPMatchRequest, HTTPRoute, VirtualService
from meshd.config.kinds.problems import Level, Problem
from meshd.config.kinds.security import ALL_SPELLINGS, Action, AuthorizationPolicy, Operation
from meshd.config.model.codes import Code
from meshd.config.model.findings import Finding
from meshd.config.model.gateway_api.annotations import GATEWAY_NAME
from meshd.config.model.hosts import gateway_name, resolve
from meshd.config.model.resource import NamedResource, RuleAdditions, selector_labels, target_refs
from meshd.config.yaml.document import Document, Key
from meshd.errors import ConfigError
from meshd.net.http.headers import RequestHead
from meshd.policy.rewrites import compile_rewrite
from meshd.protocol.snapshot.matching import Predicate, compile_any, mismatch_reason
from meshd.protocol.snapshot.route import Rewrite, RouteMatch
from meshd.protocol.snapshot.spellings import canonical_path, host_pattern

REWRITE_BYPASSES: Final = Code(
    "MD0215",
    "RewriteBypassesProtection",
    Level.WARNING,
    "Because of a rewrite, a protected page also has a path that the protection does not cover.",
    "Add that path to the protection.",
)
REWRITE_ENDS_EXEMPTION: Final = Code(
    "MD0216",
    "RewriteEndsExemption",
    Level.WARNING,
    "A value of `notPaths` or `notHosts` is rewritten to a protected one. A request is exempt only if both are.",
    "Also exempt the new path or host, or list the protected ones in `paths` or `hosts` instead.",
)

MAX_SAMPLES: Final = 200
"""The paths that are tried for one protection at one host, so that a large configuration does not delay the analysis."""


@attrs.frozen
class _Proxy:
    namespace: str
    """Empty for a gateway, which can run in any namespace."""
    labels: Mapping[str, str]


_NO_GATEWAY: Final = _Proxy("", {})


@attrs.frozen
class _Rule:
    """One rule of a HeaderPolicy or a VirtualService."""

    document: Document | NamedResource[VirtualService]
    matches: Sequence[RouteMatch]
    rewrite: Rewrite
    service: str = ""
    ingress: str = ""
    """The Ingress whose annotation ``rewrite-target`` is the rewrite."""

    def apply(self, host: str, path: str) -> str | None:
        """The path after this rule; None if the rule does not match."""
        head = RequestHead(b"GET", path.encode(), host.encode())
        for match in self.matches:
            if not mismatch_reason(match, head):
                rewrite = compile_rewrite(match, self.rewrite)
                if rewrite is not None:
                    head.target = rewrite(head.target)
                return head.path.decode(errors="replace")
        return None

    def related_paths(self, host: str, path: str) -> Iterator[str]:
        """The path that the rule makes of this one, and those that it may rewrite to it."""
        yield self.apply(host, path) or path
        prefixes = [match.path.value if match.path else "/" for match in self.matches]
        if self.rewrite.regex is not None:
            prefixes.append(_example_prefix(self.rewrite.regex[0]))
        segments = [each for each in path.split("/") if each]
        for prefix, start, slash in product(prefixes, range(len(segments) + 1), ("", "/")):
            candidate = prefix + slash + "/".join(segments[start:])
            if (new := self.apply(host, candidate)) and candidate.startswith("/") and _page(new) == _page(path):
                yield candidate


def _example_prefix(pattern: str) -> str:
    """A guess at the text that an expression matches before its first wildcard."""
    text = re.split(r"\.[*+]", pattern)[0]
    text = re.sub(r"(\\d|\[0-9\])[*+]?", "1", text)
    text = re.sub(r"(\\w|\[[^]]*\])[*+]?", "x", text)
    return re.sub(r"\(\?i\)|\|[^)]*|\?:|[\\^$()?]", "", text).removesuffix("/")


def _page(path: str) -> bytes:
    return canonical_path(path.encode())


@attrs.frozen
class _Request:
    """The paths that a request has in each proxy, and the service that gets it."""

    hops: Sequence[tuple[_Proxy, Sequence[str]]]
    service: str
    rewritten_by: Sequence[_Rule]

    @property
    def paths(self) -> list[str]:
        return [path for _, paths in self.hops for path in paths]


@attrs.frozen
class _Site:
    """One host of a VirtualService at a gateway, or a service that is called directly."""

    context: AnalyzerContext
    host: str
    gateway: _Proxy
    routes: Sequence[_Rule]
    policy_rules: Sequence[_Rule]
    sidecars: Mapping[str, _Proxy]

    def selects(self, policy: Document | NamedResource[Any], proxy: _Proxy) -> bool:
        is_visible = not proxy.namespace or policy.namespace in (proxy.namespace, self.context.mesh.root_namespace)
        labels = selector_labels(policy.resource)
        if proxy is _NO_GATEWAY or not is_visible:
            return False
        if targets := target_refs(policy.resource):
            return any((each.kind, each.name) == ("Gateway", proxy.labels.get(GATEWAY_NAME)) for each in targets)
        if not labels:
            return policy.namespace in (proxy.namespace, self.context.mesh.root_namespace)
        # The selector of a service does not name the versions of its workloads.
        shared = labels.keys() & proxy.labels.keys()
        return bool(shared) and all(labels[name] == proxy.labels[name] for name in shared)

    def follow(self, path: str) -> _Request | None:
        """None if no service gets the request."""
        rewritten_by: list[_Rule] = []
        at_gateway = self._apply_policies(self.gateway, path, rewritten_by)
        for route in self.routes:
            forwarded = route.apply(self.host, at_gateway[-1])
            if forwarded is None:
                continue
            if forwarded != at_gateway[-1]:
                rewritten_by.append(route)
            hops = [(self.gateway, [*at_gateway, forwarded])]
            if sidecar := self.sidecars.get(route.service):
                hops.append((sidecar, self._apply_policies(sidecar, forwarded, rewritten_by)))
            return _Request(hops, route.service, rewritten_by) if route.service else None
        return None

    def _apply_policies(self, proxy: _Proxy, path: str, rewritten_by: list[_Rule]) -> list[str]:
        paths = [path]
        for rule in self.policy_rules:
            if self.selects(rule.document, proxy) and (new := rule.apply(self.host, paths[-1])):
                paths.append(new)
                rewritten_by.append(rule)
        return paths

    def checked_paths(self, protection: Document, request: _Request) -> list[str]:
        checked: list[str] = []
        # These kinds run before the annotations of ingress-nginx.
        is_early = isinstance(protection.resource, AuthorizationPolicy | RateLimit)
        misses_route = _is_literal(protection) or (is_early and any(each.ingress for each in request.rewritten_by))
        for proxy, paths in request.hops:
            if self.selects(protection, proxy):
                checked += paths[:-1] if misses_route and proxy is self.gateway else paths
        return checked


@analyzer("meshd.Rewrites", "no rewrite leads around a protection", REWRITE_BYPASSES, REWRITE_ENDS_EXEMPTION)
def rewritten_protections(context: AnalyzerContext) -> Iterable[Finding]:
    """Checks the paths of scopes, and those that AuthorizationPolicies deny."""
    protections = list(_protections(context))
    if not any(each.paths or each.notPaths or each.notHosts for _, operations in protections for each in operations):
        return
    findings: dict[tuple[Key, str], Finding] = {}
    for site in _rewriting_sites(context):
        for document, operations in protections:
            for problem in _host_problems(site, document, operations):
                findings.setdefault((document.key, problem.code), finding_of(document, problem))
        at_host = [(document, _at_host(operations, site.host)) for document, operations in protections]
        at_host = [(document, operations) for document, operations in at_host if operations]
        for document, operations in at_host:
            same_kind = [each for each in at_host if each[0].kind == document.kind]
            # Validation reports invalid expressions and paths.
            with suppress(ConfigError):
                for problem in _problems(site, document, operations, same_kind):
                    findings.setdefault((document.key, problem.code), finding_of(document, problem))
    yield from findings.values()


def _is_literal(protection: Document) -> bool:
    return protection.kind == "AuthorizationPolicy" and protection.annotations.get(ALL_SPELLINGS) not in TRUE


def _host_problems(site: _Site, document: Document, operations: Sequence[Operation]) -> Iterator[Problem]:
    exempting = [each for each in operations if each.notHosts and not _at_host([each], site.host)]
    if not exempting or not site.selects(document, site.gateway):
        return
    rules = [
        each for each in site.policy_rules if site.selects(each.document, site.gateway) and each.apply(site.host, "/")
    ]
    if not _is_literal(document):
        rules += site.routes
    for rule in rules:
        if rule.rewrite.host and _at_host(exempting, rule.rewrite.host):
            message = f"{site.host} is rewritten to {rule.rewrite.host}, which is not in notHosts, so it is not exempt"
            yield REWRITE_ENDS_EXEMPTION.problem(("spec",), message)


def _problems(
    site: _Site,
    document: Document,
    operations: Sequence[Operation],
    same_kind: Sequence[tuple[Document, list[Operation]]],
) -> Iterator[Problem]:
    followed = map(site.follow, _samples(site, operations))
    requests = [each for each in followed if each is not None and site.checked_paths(document, each)]
    protected = _protected_pages(requests, operations)
    for request in requests:
        first, last = request.paths[0], request.paths[-1]
        other = protected.get((request.service, _page(last)))
        if other is None or not (request.rewritten_by or other.rewritten_by):
            continue
        if not any(_covers(scope, site.checked_paths(each, request)) for each, scope in same_kind):
            rewritten = request if request.rewritten_by else other
            missing = site.checked_paths(document, request)[0]
            message = (
                f"{_describe(rewritten)}, so {site.host}{first} reaches the protected page: also protect {missing}"
            )
            yield REWRITE_BYPASSES.problem(("spec",), message)
    yield from _exemption_problems(site, document, operations, requests)


def _protected_pages(
    requests: Iterable[_Request], operations: Sequence[Operation]
) -> dict[tuple[str, bytes], _Request]:
    """The services and pages that the author has meant to protect, each with a request that shows this."""
    named = [each for each in requests if _covers(operations, each.paths)]
    # With a rule that strips /v1, the value /v1/admin means the page /admin, and not that of /v1/v1/admin.
    sources = {_page(each.paths[0]) for each in named if len(_page(each.paths[-1])) < len(_page(each.paths[0]))}
    exempt = [path for each in operations for path in each.notPaths]
    pages = {}
    for request in named:
        page = _page(request.paths[-1])
        text = page.decode(errors="replace")
        if page not in sources and not any(_matches(exempt, each) for each in (request.paths[-1], text, f"{text}/")):
            pages[request.service, page] = request
    return pages


def _exemption_problems(
    site: _Site, document: Document, operations: Sequence[Operation], requests: Iterable[_Request]
) -> Iterator[Problem]:
    for request in requests:
        paths = site.checked_paths(document, request)
        is_exempt = any(_matches(each.notPaths, paths[0]) for each in operations) and not _covers(operations, paths[:1])
        if is_exempt and _covers(operations, paths):
            message = f"{_describe(request)}, which is not in notPaths, so the request is not exempt"
            yield REWRITE_ENDS_EXEMPTION.problem(("spec",), message)


def _describe(request: _Request) -> str:
    rule = request.rewritten_by[-1]
    resource = rule.ingress or f"{rule.document.kind} {rule.document.namespace}/{rule.document.name}"
    return f"{resource} rewrites {request.paths[0]} to {request.paths[-1]}"


def _samples(site: _Site, operations: Iterable[Operation]) -> list[str]:
    patterns = [path for each in operations for path in (*each.paths, *each.notPaths) if path.startswith("/")]
    paths = [re.sub(r"\{\*+\}", "x", each).removesuffix("*") for each in patterns]
    # A request passes the rewrites of two proxies.
    for _ in range(2):
        for rule in (*site.policy_rules, *site.routes):
            if rule.rewrite.changes_path and len(paths) < MAX_SAMPLES:
                related = [each for path in paths for each in rule.related_paths(site.host, path)]
                paths = list(dict.fromkeys((*paths, *related)))
    return paths[:MAX_SAMPLES]


def _covers(operations: Iterable[Operation], paths: Sequence[str]) -> bool:
    for operation in operations:
        patterns = [each.lower() for each in operation.paths] or ["*"]
        for path in paths:
            plain = re.sub("/+", "/", path.lower()).removesuffix("/")
            is_named = _matches(patterns, plain) or _matches(patterns, f"{plain}/")
            if is_named and not _matches(operation.notPaths, path):
                return True
    return False


def _matches(patterns: Sequence[str], path: str) -> bool:
    return bool(patterns and compile_any([path_match(each, lax=True) for each in patterns])(path.encode()))


@lru_cache(maxsize=4096)
def _host_matcher(hosts: tuple[str, ...]) -> Predicate:
    return compile_any([host_pattern(string_match(each)) for each in hosts])


def _at_host(operations: Iterable[Operation], host: str) -> list[Operation]:
    def includes(hosts: tuple[str, ...]) -> bool:
        return bool(hosts and _host_matcher(hosts)(host.encode()))

    return [
        each
        for each in operations
        if (not each.hosts or host == "*" or includes(each.hosts)) and not includes(each.notHosts)
    ]


def _protections(context: AnalyzerContext) -> Iterator[tuple[Document, list[Operation]]]:
    for document in _valid(context, Password, AccessList, Adapter):
        yield document, [each.operation or Operation() for each in document.resource.to] or [Operation()]
    for document in _valid(context, AuthorizationPolicy):
        policy = document.resource
        if policy.action in (Action.DENY, Action.CUSTOM):
            yield document, [each.operation or Operation() for rule in policy.rules for each in rule.to]
        elif policy.action is Action.ALLOW:
            allowed = [each.operation or Operation() for rule in policy.rules for each in rule.to]
            yield document, [attrs.evolve(each, paths=each.notPaths, notPaths=()) for each in allowed if each.notPaths]
    for document in _valid(context, RateLimit):
        for limit in document.resource.limits:
            yield document, [each.operation or Operation() for each in limit.to]


def _valid(context: AnalyzerContext, *kinds: type) -> list[Document]:
    return [each for kind in kinds for each in context.all(kind) if each.key not in context.invalid]


def _rewriting_sites(context: AnalyzerContext) -> Iterator[_Site]:
    policy_rules = _policy_rules(context)
    routes = [each for each in context.mesh.virtual_services if each.resource.gateways]
    if not policy_rules and not any(map(_has_rewrite, routes)):
        return
    sidecars = _sidecars(context, routes)
    gateways = {f"{each.namespace}/{each.name}": _gateway_proxy(each) for each in context.mesh.gateways}
    for (gateway, host), rules in _rules_by_site(routes).items():
        if gateway in gateways and (policy_rules or any(each.rewrite != Rewrite() for each in rules)):
            yield _Site(context, host, gateways[gateway], rules, policy_rules, sidecars)
    for host in sidecars if policy_rules else ():
        direct = _Rule(policy_rules[0].document, [RouteMatch()], Rewrite(), host)
        site = _Site(context, host, _NO_GATEWAY, [direct], policy_rules, sidecars)
        if any(site.selects(each.document, sidecars[host]) for each in policy_rules):
            yield site


def _has_rewrite(route: NamedResource[VirtualService]) -> bool:
    return any(each.rewrite for each in route.resource.http) or any(
        each.location and each.location.rewrite for each in route.http_additions
    )


def _with_rewrite_target(rule: _Rule, additions: RuleAdditions | None) -> _Rule:
    """Add the annotation ``rewrite-target``, if it is a path whose only variables are groups."""
    location = additions.location if additions else None
    if location is None or not location.rewrite.startswith(("/", "$")):
        return rule
    target = re.sub(r"\$\{?([1-9])\}?", r"\\\1", location.rewrite.partition("?")[0])
    if "$" in target:
        return rule
    # nginx replaces the whole path, and reads a group that the pattern lacks as empty.
    pattern = f"^(?:{location.pattern}).*" + "()" * 9
    return attrs.evolve(rule, rewrite=Rewrite(regex=(pattern, target)), ingress=location.resource)


def _policy_rules(context: AnalyzerContext) -> list[_Rule]:
    root = context.mesh.root_namespace
    policies = sorted(_valid(context, HeaderPolicy), key=lambda each: (each.namespace != root, each.name))
    return [_rule(each, rule) for each in policies for rule in each.resource.rules if rule.rewrite]


def _rules_by_site(routes: Iterable[NamedResource[VirtualService]]) -> dict[tuple[str, str], list[_Rule]]:
    """A gateway joins the VirtualServices of a host, and moves the rules for all requests to the end."""
    by_site: dict[tuple[str, str], list[_Rule]] = {}
    for route in routes:
        pairs = zip_longest(route.resource.http, route.http_additions)
        rules = [_with_rewrite_target(_rule(route, each), additions) for each, additions in pairs]
        for reference, host in product(route.resource.gateways, route.resource.hosts):
            by_site.setdefault((gateway_name(reference, route.namespace), host), []).extend(rules)
    for rules in by_site.values():
        rules.sort(key=lambda rule: any(each in (RouteMatch(), RouteMatch(ANY_PATH)) for each in rule.matches))
    return by_site


def _gateway_proxy(gateway: NamedResource[Gateway]) -> _Proxy:
    labels = dict(gateway.resource.selector)
    if name := gateway.annotations.get(GATEWAY_NAME):
        # The default gateway also serves the Gateway API.
        labels = {**INGRESS_SELECTOR, GATEWAY_NAME: name, **labels}
    return _Proxy("", labels)


def _sidecars(context: AnalyzerContext, routes: Iterable[NamedResource[VirtualService]]) -> dict[str, _Proxy]:
    """By service. A sidecar that registers itself needs no Service, and has the service's name as its label ``app``."""
    selectors = {each.host: dict(each.selector) for each in context.mesh.services}
    for document in routes:
        for _, destination in destinations(document.resource):
            selectors.setdefault(resolve(destination.host, document.namespace), {})
    sidecars = {}
    for host, selector in selectors.items():
        if ".svc." in host:
            name, namespace = host.split(".")[:2]
            sidecars[host] = _Proxy(namespace, {"app": name, **selector})
    return sidecars


def _rule(document: Document | NamedResource[VirtualService], rule: HTTPRoute | HeaderRule) -> _Rule:
    written = [HTTPMatchRequest(**attrs.asdict(each, recurse=False)) for each in rule.match] or [HTTPMatchRequest()]
    matches = [each for each in map(route_match, written) if each is not None]
    rewrite = Rewrite()
    if rule.rewrite is not None and (pattern := rule.rewrite.uriRegexRewrite):
        rewrite = Rewrite(regex=(pattern.match, pattern.rewrite))
    elif rule.rewrite is not None and rule.rewrite.uri:
        rewrite = Rewrite(prefix=rule.rewrite.uri)
    if rule.rewrite is not None:
        rewrite = attrs.evolve(rewrite, host=rule.rewrite.authority)
    service = ""
    if isinstance(rule, HTTPRoute) and rule.route:
        service = resolve(rule.route[0].destination.host, document.namespace)
    return _Rule(document, matches, rewrite, service)
