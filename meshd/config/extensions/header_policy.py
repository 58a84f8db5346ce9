"""HeaderPolicy: how a workload changes the headers of requests and responses. Pure.

A VirtualService changes headers, but only for the hosts that callers request. Istio 1.4 could also do it with Mixer
rules. The fields of a HeaderPolicy have the names of a VirtualService.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from enum import StrEnum
from functools import partial
from typing import Final

import attrs

from meshd.config.extensions.abc import CompiledFilters, Compiler, Extension
from meshd.config.kinds.fields import Map, PolicyTargetReference, StringMatch, UInt32, WorkloadSelector
from meshd.config.kinds.networking.virtual_service import Headers, HTTPMatchRequest, HTTPRedirect, HTTPRewrite
from meshd.config.kinds.problems import Problem, error, with_paths
from meshd.config.model.resource import NamedResource
from meshd.config.validation import fields
from meshd.config.validation.matches import check_headers, check_http_match
from meshd.config.validation.virtual_service import check_no_claims, check_redirect_target, check_rewrite
from meshd.config.yaml.document import Document, Path
from meshd.grouping import first_positions
from meshd.net.http.headers import is_grpc_or_web
from meshd.protocol.snapshot import filters
from meshd.protocol.snapshot.matches import RouteMatch


@attrs.frozen
class RequestMatch:
    """A condition on requests. All fields that you set must match."""

    uri: StringMatch | None = None
    """The path, without the query."""
    ignoreUriCase: bool = False
    """Whether ``exact`` and ``prefix`` of ``uri`` ignore case."""
    method: StringMatch | None = None
    """The HTTP method."""
    scheme: StringMatch | None = None
    """``http`` or ``https``."""
    authority: StringMatch | None = None
    """The Host header, with its port if the client sends one."""
    headers: Map[str, StringMatch] = Map()
    """Conditions on headers, by their names in lower case."""
    withoutHeaders: Map[str, StringMatch] = Map()
    """Conditions on headers that must not hold."""
    queryParams: Map[str, StringMatch] = Map()
    """Conditions on query parameters, by their names."""


class Algorithm(StrEnum):
    """An algorithm for compression."""

    GZIP = "gzip"
    ZSTD = "zstd"


@attrs.frozen
class Compression:
    """Compresses responses for clients that support it. If several rules set it, the last one applies."""

    algorithms: tuple[Algorithm, ...] = ()
    """By default zstd and gzip; if a client accepts both equally, the first is used. zstd needs Python 3.14 or the
    package ``zstandard``."""
    contentTypes: tuple[str, ...] = ()
    """Types such as ``application/wasm`` and ``text/*``. By default: text, JSON, JavaScript and XML."""
    minLength: UInt32 = 512
    """Responses with fewer bytes are not compressed."""


@attrs.frozen
class ErrorPage:
    """A page that browsers get for the errors of the mesh's proxies. Errors of applications do not change.

    Browsers are clients that accept ``text/html``. If several rules have a page for a status, the last one applies.
    """

    html: str
    """The page, of at most 32 KiB, which is sent unchanged."""
    statuses: tuple[UInt32, ...] = (502, 503, 504)
    """The status codes for which it is sent."""


@attrs.frozen
class HeaderRule:
    """Changes some requests and their responses.

    The headers change first, then the path and host. New values can contain operators such as ``%REQ(x-tenant)%``.
    """

    match: tuple[RequestMatch, ...] = ()
    """The rule applies if one of these matches. Without any, it applies to all requests."""
    headers: Headers | None = None
    """Headers to set, add or remove in the request or response."""
    rewrite: HTTPRewrite | None = None
    """A new path or host."""
    redirect: HTTPRedirect | None = None
    """Responds with a redirect. No later rule, policy or route gets the request."""
    compression: Compression | None = None
    errorPage: ErrorPage | None = None


@attrs.frozen
class HeaderPolicy:
    """Changes headers and URLs, compresses responses, or replaces error pages, for all routes of a workload.

    It changes a request before all policies and routes, and a response after them.
    """

    selector: WorkloadSelector | None = None
    targetRefs: tuple[PolicyTargetReference, ...] = ()
    rules: tuple[HeaderRule, ...] = ()
    """All rules that match apply in this order. Each gets the request as the earlier ones have changed it."""


# Validation.

MAX_RULES = 100
"""The maximum number of rules, because the proxy compares every request with all of them."""
REDIRECT_CODES = (301, 302, 303, 307, 308)
MAX_ERROR_PAGE_SIZE = 32 * 1024
"""Bytes. Every proxy gets the page for every inbound port of its workload."""
CONTENT_TYPE = re.compile(r"[A-Za-z0-9!#$&^_.+-]+/(?:\*|[A-Za-z0-9!#$&^_.+-]+)")
"""A media type without parameters (RFC 6838, section 4.2), or all types of a group."""


def _validate(document: Document) -> Iterator[Problem]:
    policy: HeaderPolicy = document.resource
    path: Path = ("spec",)
    if not policy.rules:
        example = "rules: [{headers: {request: {set: {x-team: shop}}}}]"
        yield error(path, f"there are no rules: write {example}", at_value=False)
    yield from fields.check_count(policy.rules, MAX_RULES, (*path, "rules"), "rules")
    yield from fields.check_each(_check_rule, policy.rules, (*path, "rules"))


def _check_rule(rule: HeaderRule, path: Path) -> Iterator[Problem]:
    from meshd.policy.headers.filter import compile_host, compile_path

    matches = [_as_http_match(match) for match in rule.match]
    yield from fields.check_each(check_http_match, matches, (*path, "match"))
    reason = "proxies verify tokens after header policies: use a VirtualService or an AuthorizationPolicy instead"
    yield from check_no_claims(matches, (*path, "match"), reason)
    if all(each is None for each in (rule.headers, rule.rewrite, rule.redirect, rule.compression, rule.errorPage)):
        reason = "the rule has no effect: set headers, rewrite, redirect, compression or errorPage"
        yield error(path, reason, at_value=False)
    immutable = tuple(_check_immutable_headers(rule.headers, (*path, "headers")))
    yield from immutable or check_headers(rule.headers, (*path, "headers"))
    checks = partial(fields.check_with, compile_path), partial(fields.check_with, compile_host)
    if rule.rewrite is not None:
        yield from check_rewrite(rule.rewrite, (*path, "rewrite"), *checks)
    if rule.redirect is not None:
        yield from _check_redirect(rule.redirect, rule.rewrite, (*path, "redirect"))
        yield from check_redirect_target(rule.redirect, (*path, "redirect"), *checks)
    yield from fields.check_optional(_check_compression, rule.compression, (*path, "compression"))
    yield from fields.check_optional(_check_error_page, rule.errorPage, (*path, "errorPage"))


def _check_error_page(page: ErrorPage, path: Path) -> Iterator[Problem]:
    if not page.html.strip():
        yield error((*path, "html"), "the page is empty: write its HTML")
    size = len(page.html.encode())
    if size > MAX_ERROR_PAGE_SIZE:
        reason = f"the page has {size} bytes, and the maximum is {MAX_ERROR_PAGE_SIZE}: load images and styles from another URL"
        yield error((*path, "html"), reason, at_value=False)
    if not page.statuses:
        yield error(
            (*path, "statuses"), "the list is empty: write statuses such as [502, 503, 504], or remove the field"
        )
    for index, status in enumerate(page.statuses):
        if not 400 <= status <= 599:
            yield error((*path, "statuses", index), f"{status} is not an error status: use 400 to 599")


def _check_compression(compression: Compression, path: Path) -> Iterator[Problem]:
    first = first_positions(compression.algorithms)
    for index, algorithm in enumerate(compression.algorithms):
        if first[algorithm] < index:
            yield error((*path, "algorithms", index), f"{algorithm} appears twice")
    for name_path, name in with_paths(compression.contentTypes, *path, "contentTypes"):
        if not CONTENT_TYPE.fullmatch(name):
            yield error(name_path, f'"{name}" is not a content type such as application/wasm or text/*')
        elif is_grpc_or_web(name.lower().encode()):
            yield error(name_path, "proxies do not compress gRPC: its messages have their own compression")


def _check_immutable_headers(edits: Headers | None, path: Path) -> Iterator[Problem]:
    from meshd.policy.headers.filter import immutable_header_reason

    for side in ("request", "response"):
        operations = getattr(edits, side, None)
        if operations is None:
            continue
        for verb in ("set", "add", "remove"):
            for index, name in enumerate(getattr(operations, verb)):
                reason = immutable_header_reason(name, request=side == "request")
                if reason:
                    key = index if verb == "remove" else name
                    yield error((*path, side, verb, key), f'"{name}" cannot be changed: it {reason}', at_value=False)


def _check_redirect(redirect: HTTPRedirect, rewrite: HTTPRewrite | None, path: Path) -> Iterator[Problem]:
    yield from fields.check_exclusive(redirect, path, "port", "derivePort")
    paths = [name for name in ("uri", "prefixRewrite") if getattr(redirect, name)]
    paths += [f"rewrite.{name}" for name in ("uri", "uriRegexRewrite") if getattr(rewrite, name, None)]
    if len(paths) > 1:
        yield error(path, f"{' and '.join(paths)} both set the path: choose one", at_value=False)
    if redirect.authority and rewrite is not None and rewrite.authority:
        yield error((*path, "authority"), "rewrite.authority already sets the host: choose one")
    texts = (*paths, redirect.authority, redirect.scheme, rewrite)
    if not any(texts) and redirect.port is None and redirect.derivePort is None:
        reason = "it redirects to the same URL: set uri, authority, scheme, port or prefixRewrite"
        yield error(path, reason, at_value=False)
    if redirect.redirectCode and redirect.redirectCode not in REDIRECT_CODES:
        codes = ", ".join(map(str, REDIRECT_CODES))
        yield error((*path, "redirectCode"), f"{redirect.redirectCode} is not a redirect status: {codes}")


# Compilation.


def _compile(policies: Sequence[NamedResource[HeaderPolicy]], compiler: Compiler) -> CompiledFilters:
    rules = tuple(
        _compile_rule(policy, index, rule, compiler)
        for policy in policies
        for index, rule in enumerate(policy.resource.rules)
    )
    if not rules:
        return CompiledFilters()
    return CompiledFilters(http=(filters.HeaderPolicies(rules, compiler.path_normalization, compiler.is_gateway),))


def _compile_rule(
    policy: NamedResource[HeaderPolicy], index: int, rule: HeaderRule, compiler: Compiler
) -> filters.HeaderRule:
    request, response = compiler.headers(rule.headers)
    page = rule.errorPage
    compiled = filters.HeaderRule(
        str(policy),
        index,
        tuple(_compile_match(match, compiler) for match in rule.match),
        request,
        response,
        compression=None if rule.compression is None else _compile_compression(rule.compression),
        error_page=None if page is None else filters.ErrorPage(page.html, page.statuses),
    )
    if rule.rewrite is not None:
        pattern = rule.rewrite.uriRegexRewrite
        compiled = attrs.evolve(
            compiled,
            host=rule.rewrite.authority,
            prefix=rule.rewrite.uri,
            regex=None if pattern is None else (pattern.match, pattern.rewrite),
        )
    redirect = None if rule.redirect is None else compiler.redirect(rule.redirect)
    if redirect is None:
        return compiled
    # The proxy computes a value with an operator for each request.
    has_operator = "%" in redirect.host
    return attrs.evolve(
        compiled,
        host=redirect.host if has_operator else compiled.host,
        prefix=compiled.prefix or redirect.prefix or "",
        path=redirect.path,
        redirect=attrs.evolve(redirect, path="", prefix=None, host="" if has_operator else redirect.host),
    )


def _compile_compression(compression: Compression) -> filters.Compression:
    return filters.Compression(
        tuple(each.value for each in compression.algorithms),
        tuple(each.lower() for each in compression.contentTypes),
        compression.minLength,
    )


def _compile_match(match: RequestMatch, compiler: Compiler) -> RouteMatch:
    compiled = compiler.match(_as_http_match(match))
    # Only conditions on token claims never match, and validation rejects them.
    assert compiled is not None
    return compiled


def _as_http_match(match: RequestMatch) -> HTTPMatchRequest:
    return HTTPMatchRequest(**attrs.asdict(match, recurse=False))


EXTENSION: Final = Extension(HeaderPolicy, _validate, _compile)
