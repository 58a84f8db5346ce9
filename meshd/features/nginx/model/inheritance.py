"""Gives a location the directives of its own block, of its server and of the block ``http``. Pure.

As in nginx, a location inherits a list, such as address rules or ``add_header``, only if it has no entry of its own.
It always inherits ``more_set_headers``.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TypeVar

import attrs

from meshd.features.nginx.model.controller import Controller
from meshd.features.nginx.model.lookups import used_variables
from meshd.features.nginx.model.settings import DEFAULT_BODY_SIZE, Settings
from meshd.features.nginx.model.snippets import (
    Snippet,
    SnippetLocation,
    expiry_headers,
    ordered_locations,
    with_content_type,
)
from meshd.protocol.snapshot.nginx import (
    CONSTANTS,
    FILES,
    INNER,
    Coding,
    ErrorBackend,
    ErrorRedirect,
    Forwarding,
    HeaderChange,
    NginxLocation,
    Substitutions,
)

Item = TypeVar("Item")


@attrs.frozen
class Blocks:
    """The sources of one location's directives."""

    inner: Snippet
    server: Snippet
    controller: Controller
    errors: ErrorBackend | None = None
    """The setting ``custom-http-errors``."""
    settings: Settings | None = None
    """None for a location without a backend."""
    parent: Snippet = Snippet()
    """The location around ``inner``."""

    @property
    def levels(self) -> tuple[Snippet, ...]:
        """The innermost block first."""
        return self.inner, self.parent, self.server, self.controller.http_snippet

    @property
    def outer(self) -> Blocks:
        """The sources for the server itself."""
        return Blocks(Snippet(), self.server, self.controller, self.errors)

    @property
    def is_grpc(self) -> bool:
        """Whether the directives ``grpc_*`` apply in place of ``proxy_*``."""
        return self.settings is not None and self.settings.backend.http2

    def option(self, name: str, default: str = "", *, of_template: str = "") -> str:
        """The value of the innermost directive. The template can write ``of_template`` into the location."""
        inner, parent, server, http = (each.option(name) for each in self.levels)
        return inner or parent or of_template or server or http or default

    def content_types(self, name: str, of_template: Iterable[str] = ()) -> tuple[str, ...]:
        """The directives of one block add up. The template can write ``of_template`` into the block ``http``."""
        *inner, http = (" ".join(value for key, value in each.options if key == name).split() for each in self.levels)
        listed = _first_nonempty((*inner, (*of_template, *http)))
        return tuple(dict.fromkeys(("text/html", *map(str.lower, listed))))

    def satisfies_any(self) -> bool:
        """Whether one of the address rules and the logins is enough."""
        annotation = self.settings.annotations.peek("satisfy") if self.settings else ""
        return self.inner.option("satisfy", annotation) == "any" if annotation else self.option("satisfy") == "any"


def inherit(location: NginxLocation, blocks: Blocks, constants: Mapping[str, str]) -> NginxLocation:
    """The location with its directives and its further blocks. ``constants`` has the controller's variables."""
    outer = blocks.outer
    found = attrs.evolve(
        _with_directives(location, blocks),
        server_script=with_content_type(blocks.server.script, outer.option("default_type")),
        server_error_redirects=_error_pages(NginxLocation(""), outer)[0],
        max_line=int(outer.option("large_client_header_buffers") or location.max_line),
        keeps_underscores=outer.option("underscores_in_headers", "on" if location.keeps_underscores else "") == "on",
        keeps_invalid_names=outer.option("ignore_invalid_headers", "off" if location.keeps_invalid_names else "")
        == "off",
        inner=tuple(_inner_locations(location, blocks)),
    )
    if blocks.server.option("large_client_header_buffers"):
        of_http = blocks.controller.http_snippet.option("large_client_header_buffers")
        found = attrs.evolve(found, max_request_line=int(of_http or location.max_line))
    found = _with_server(found, blocks)
    lookups = blocks.controller.lookups
    declared = (name for each in blocks.levels for name in each.variables)
    values = {**dict.fromkeys((*declared, *CONSTANTS, "server_name"), ""), **constants}
    used = used_variables(found, lookups)
    # The constants remain when the request gets a location that sets none.
    needed = used | set(CONSTANTS if found.errors or blocks.errors else ())
    needed |= used_variables(blocks.server.locations, lookups).intersection(CONSTANTS) if blocks.settings else set()
    return attrs.evolve(
        found,
        variables=tuple((name, value) for name, value in values.items() if name in needed and name not in lookups),
        lookups=tuple(each for name, each in lookups.items() if each and name in used),
    )


def _with_directives(location: NginxLocation, blocks: Blocks) -> NginxLocation:
    """The parts that every kind of block has."""
    inner, levels, headers = blocks.inner, blocks.levels, dict(blocks.inner.request_headers)
    rules = _first_nonempty(each.address_rules for each in levels[: 2 if location.allowed or location.denied else None])
    hidden = _first_nonempty(each.grpc_hidden_headers if blocks.is_grpc else each.hidden_headers for each in levels)
    flags = next((each.cookie_flags for each in levels if each.cookie_flags or each.option("proxy_cookie_flags")), ())
    redirects, errors, intercepts = _error_pages(location, blocks)
    absolute = "off" if blocks.controller.location.relative_redirects else "on"
    annotated = "off" if blocks.settings and location.relative_redirects else ""
    return attrs.evolve(
        location,
        forwarding=_forwarding(blocks),
        script=with_content_type(inner.branches, blocks.option("default_type")),
        method_rules=next(iter(inner.method_rules), None),
        address_rules=rules,
        satisfy_any=blocks.satisfies_any(),
        input_headers=tuple(header for each in reversed(levels) for header in each.input_headers),
        request_headers=(*location.request_headers, *((("host", headers["host"]),) if "host" in headers else ())),
        added_headers=(*location.added_headers, *(each for each in inner.request_headers if each[0] != "host")),
        hidden_headers=tuple(dict.fromkeys((*location.hidden_headers, *hidden))),
        # The location of an auth-url has an add_header for the cookies of the service.
        response_headers=_response_headers(blocks, inherits_added=location.auth is None),
        replacements=() if blocks.is_grpc else (*inner.replacements, *flags),
        substitutions=_substitutions(blocks),
        codings=_codings(blocks),
        auth=location.auth
        and attrs.evolve(location.auth, variables=_first_nonempty(e.auth_variables for e in levels[:2])),
        relative_redirects=blocks.option("absolute_redirect", absolute, of_template=annotated) == "off",
        max_body=location.max_body
        if blocks.settings
        else int(blocks.option("client_max_body_size") or DEFAULT_BODY_SIZE),
        error_redirects=redirects,
        errors=errors,
        intercepts_errors=intercepts,
    )


def _with_server(location: NginxLocation, blocks: Blocks) -> NginxLocation:
    """Add the server and the named locations, if a request can get them."""
    outer = blocks.outer
    base = attrs.evolve(blocks.controller.location, resource=location.resource, hsts="", content=FILES)
    given = attrs.evolve(base, client_certificate=location.client_certificate)
    has_pages = (
        location.server_error_redirects or location.errors or blocks.errors or (location.auth and location.auth.signin)
    )
    is_needed = has_pages or location.server_script or location.client_certificate
    server = _with_directives(given, outer) if is_needed or _forwarding(outer) != location.forwarding else None
    sources = (location, server or base, *(each for _, each in location.inner))
    targets = {redirect.target for each in sources for redirect in each.error_redirects}
    named = (
        (each.path, _with_directives(base, attrs.evolve(outer, inner=each.snippet)))
        for each in blocks.server.named_locations
        if each.path in targets
    )
    # A request gets only one error page.
    named = ((name, attrs.evolve(each, error_redirects=(), errors=None)) for name, each in named)
    return attrs.evolve(location, server=server, named=tuple(named))


def _inner_locations(location: NginxLocation, blocks: Blocks) -> Iterator[tuple[str, NginxLocation]]:
    """They inherit the settings of their location, but neither its script nor its backend."""
    siblings = ordered_locations(blocks.inner.inner_locations)
    internal = [each for each in blocks.inner.guards if not each.value and each.statements[0].external_only]
    for each in siblings:
        snippet, auth = attrs.evolve(each.snippet, guards=(*internal, *each.snippet.guards)), location.auth
        base = attrs.evolve(
            location,
            pattern=each.path if each.modifier == "~" else "",
            content=FILES if location.content == FILES else INNER,
            cors_origins="",
            redirect=None,
            rewrite="",
            https_only=False,
            allowed=() if snippet.address_rules else location.allowed,
            denied=() if snippet.address_rules else location.denied,
            max_body=int(snippet.option("client_max_body_size") or location.max_body),
        )
        if snippet.error_redirects:
            base = attrs.evolve(base, errors=None, auth=auth and attrs.evolve(auth, signin=""))
        if auth and any(change.action == "add" for change in snippet.response_headers):
            base = attrs.evolve(base, auth=base.auth and attrs.evolve(base.auth, sets_cookies=False))
        yield (
            _inner_pattern(each, siblings),
            _with_directives(base, attrs.evolve(blocks, inner=snippet, parent=blocks.inner)),
        )


def _inner_pattern(location: SnippetLocation, siblings: Iterable[SnippetLocation]) -> str:
    """A prefix with ``^~`` has priority over patterns, but only for the paths that have no longer prefix."""
    longer = (each.path for each in siblings if not each.modifier and len(each.path) > len(location.path))
    exceptions = "".join(f"(?!^{re.escape(each)})" for each in longer if each.startswith(location.path))
    return (exceptions if location.modifier == "^~" else "") + location.pattern


def _first_nonempty(levels: Iterable[Sequence[Item]]) -> tuple[Item, ...]:
    return tuple(next(filter(None, levels), ()))


def _response_headers(blocks: Blocks, *, inherits_added: bool = True) -> tuple[HeaderChange, ...]:
    added = [[change for change in each.response_headers if change.action == "add"] for each in blocks.levels]
    return (
        *(change for each in reversed(blocks.levels) for change in each.response_headers if change.action == "set"),
        *expiry_headers(blocks.option("expires")),
        *_first_nonempty(added if inherits_added else added[:2]),
    )


def _substitutions(blocks: Blocks) -> Substitutions | None:
    pairs = _first_nonempty(each.substitutions for each in blocks.levels)
    if not pairs:
        return None
    return Substitutions(
        pairs,
        blocks.content_types("sub_filter_types"),
        once=blocks.option("sub_filter_once") != "off",
        keeps_last_modified=blocks.option("sub_filter_last_modified") == "on",
    )


def _codings(blocks: Blocks) -> tuple[Coding, ...]:
    codings = {each.name: each for each in blocks.controller.codings}
    if blocks.option("gzip", "on" if "gzip" in codings else "off") == "off":
        return tuple(each for each in codings.values() if each.name != "gzip")
    default = codings.get("gzip", Coding("gzip", (), 20))
    min_length = int(blocks.option("gzip_min_length") or default.min_length)
    codings["gzip"] = Coding("gzip", blocks.content_types("gzip_types", default.content_types), min_length)
    return tuple(codings.values())


def _forwarding(blocks: Blocks) -> Forwarding:
    """Nginx reads the header of the server first, and that of the location only if it has found no address."""
    forwarding, http = blocks.controller.location.forwarding, blocks.controller.http_snippet
    trusted = blocks.server.trusted_addresses or (*forwarding.trusted, *http.trusted_addresses)
    if not trusted:
        return forwarding
    # Without a setting for load balancers, the controller leaves nginx's defaults.
    usual, recursive = (forwarding.address_headers, "on") if forwarding.trusted else (("x-real-ip",), "off")
    of_server = blocks.server.option("real_ip_header", http.option("real_ip_header")).lower()
    names = (*((of_server,) if of_server else usual), blocks.option("real_ip_header").lower())
    return attrs.evolve(
        forwarding,
        trusted=trusted,
        address_headers=tuple(dict.fromkeys(each for each in names if each not in ("", "proxy_protocol"))),
        recursive=blocks.option("real_ip_recursive", recursive) == "on",
    )


def _error_pages(
    location: NginxLocation, blocks: Blocks
) -> tuple[tuple[ErrorRedirect, ...], ErrorBackend | None, bool]:
    """The ``error_page`` directives, ``custom-http-errors``, and whether they replace the responses of the application."""
    inner, parent, server, http = (each.error_redirects for each in blocks.levels)
    errors, has_signin = location.errors, bool(location.auth and location.auth.signin)
    if blocks.is_grpc:
        switch = blocks.option("grpc_intercept_errors")
    else:
        default = "on" if blocks.errors and blocks.errors.of_application else ""
        settings = blocks.settings
        annotated = "on" if errors and errors.of_application else ""
        if settings and not errors and default and not settings.intercepts_errors:
            annotated = "off"
        switch = blocks.option("proxy_intercept_errors", default, of_template=annotated)
    # The controller also writes error_page for auth-signin and for custom-http-errors.
    redirects = inner or parent
    if not (redirects or errors or has_signin):
        errors = None if server else blocks.errors
        taken = {*errors.statuses} if errors else set()
        redirects = server or tuple(
            attrs.evolve(each, statuses=tuple(sorted({*each.statuses} - taken))) for each in http
        )
    return (
        tuple(_without_missing_target(each, blocks) for each in redirects),
        errors and attrs.evolve(errors, of_application=switch == "on"),
        bool(redirects or has_signin) and switch == "on",
    )


def _without_missing_target(redirect: ErrorRedirect, blocks: Blocks) -> ErrorRedirect:
    if not redirect.target.startswith("@"):
        return redirect
    exists = any(location.path == redirect.target for location in blocks.server.named_locations)
    return redirect if exists else ErrorRedirect(redirect.statuses)
