"""Gives a location the directives of its own block, of its server and of the block ``http``. Pure.

As in nginx, a location inherits a list, such as address rules or ``add_header``, only if it has no entry of its own.
It always inherits ``more_set_headers``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TypeVar

import attrs

from meshd.config.model.nginx.controller import Controller
from meshd.config.model.nginx.lookups import used_variables
from meshd.config.model.nginx.settings import Settings
from meshd.config.model.nginx.snippets import CONSTANTS, Snippet, expiry_headers, join_snippets
from meshd.policy.nginx.variables import EXTENDED_VARIABLES
from meshd.protocol.snapshot.nginx import ErrorRedirect, Forwarding, HeaderChange, NginxLocation, Substitutions
from meshd.protocol.snapshot.pcre import needs_pcre

Item = TypeVar("Item")


@attrs.frozen
class Blocks:
    """The sources of one location's directives."""

    inner: Snippet
    server: Snippet
    controller: Controller
    settings: Settings | None = None
    """None for a location without a backend."""

    @property
    def levels(self) -> tuple[Snippet, ...]:
        """The innermost block first."""
        return self.inner, self.server, self.controller.http_snippet

    def option(self, name: str, default: str = "") -> str:
        """The value of the innermost directive."""
        return next(filter(None, (each.option(name) for each in self.levels)), default)


def inherit(location: NginxLocation, blocks: Blocks, constants: Mapping[str, str]) -> NginxLocation:
    """The location with its directives. ``constants`` has the values of the controller's variables."""
    inner, levels, outer = blocks.inner, blocks.levels, attrs.evolve(blocks, inner=Snippet())
    joined, headers = join_snippets(*reversed(levels)), dict(inner.request_headers)
    has_lists = location.allowed or location.denied
    hidden = _first_nonempty(each.hidden_headers for each in levels)
    found = attrs.evolve(
        _with_error_pages(location, blocks),
        forwarding=_forwarding(location.forwarding, blocks),
        server_script=blocks.server.script,
        script=(*inner.guards, *inner.script),
        address_rules=inner.address_rules if has_lists else _first_nonempty(each.address_rules for each in levels),
        satisfy_any=location.satisfy_any or blocks.option("satisfy") == "any",
        input_headers=joined.input_headers,
        request_headers=(*location.request_headers, *((("host", headers["host"]),) if "host" in headers else ())),
        added_headers=(*location.added_headers, *(each for each in inner.request_headers if each[0] != "host")),
        hidden_headers=tuple(dict.fromkeys((*location.hidden_headers, *hidden))),
        # The location of an auth-url has an add_header for the cookies of the service.
        response_headers=_response_headers(blocks, inherits_added=location.auth is None),
        replacements=(*inner.replacements, *_first_nonempty(each.cookie_flags for each in levels)),
        substitutions=_substitutions(blocks),
        auth=location.auth and attrs.evolve(location.auth, variables=inner.auth_variables),
        relative_redirects=location.relative_redirects or blocks.option("absolute_redirect") == "off",
        max_line=int(outer.option("large_client_header_buffers") or location.max_line),
        keeps_underscores=outer.option("underscores_in_headers", "on" if location.keeps_underscores else "") == "on",
        keeps_invalid_names=outer.option("ignore_invalid_headers", "off" if location.keeps_invalid_names else "")
        == "off",
    )
    lookups = blocks.controller.lookups
    values = {**dict.fromkeys((*joined.variables, *CONSTANTS), ""), **constants}
    used = used_variables(found, lookups) | set(CONSTANTS if found.errors else ())
    return attrs.evolve(
        found,
        variables=tuple((name, value) for name, value in values.items() if name in used and name not in lookups),
        lookups=tuple(each for name, each in lookups.items() if each and name in used),
        extended_syntax=not used.isdisjoint(EXTENDED_VARIABLES) or any(map(needs_pcre, filter(None, _patterns(found)))),
    )


def _first_nonempty(levels: Iterable[Sequence[Item]]) -> tuple[Item, ...]:
    return tuple(next(filter(None, levels), ()))


def _response_headers(blocks: Blocks, *, inherits_added: bool = True) -> tuple[HeaderChange, ...]:
    added = [[change for change in each.response_headers if change.action == "add"] for each in blocks.levels]
    return (
        *(change for each in reversed(blocks.levels) for change in each.response_headers if change.action == "set"),
        *expiry_headers(blocks.option("expires")),
        *(_first_nonempty(added) if inherits_added else added[0]),
    )


def _substitutions(blocks: Blocks) -> Substitutions | None:
    pairs = _first_nonempty(each.substitutions for each in blocks.levels)
    if not pairs:
        return None
    return Substitutions(
        pairs,
        ("text/html", *blocks.option("sub_filter_types").lower().split()),
        once=blocks.option("sub_filter_once") != "off",
        keeps_last_modified=blocks.option("sub_filter_last_modified") == "on",
    )


def _forwarding(forwarding: Forwarding, blocks: Blocks) -> Forwarding:
    """Nginx reads the header of the server first, and that of the location only if it has found no address."""
    http = blocks.controller.http_snippet
    trusted = blocks.server.trusted_addresses or (*forwarding.trusted, *http.trusted_addresses)
    if not trusted:
        return forwarding
    # Without a setting for load balancers, the controller leaves nginx's defaults.
    usual, recursive = (forwarding.address_headers, "on") if forwarding.trusted else (("x-real-ip",), "off")
    of_server = blocks.server.option("real_ip_header", http.option("real_ip_header")).lower()
    names = (*((of_server,) if of_server else usual), blocks.inner.option("real_ip_header").lower())
    return attrs.evolve(
        forwarding,
        trusted=trusted,
        address_headers=tuple(dict.fromkeys(each for each in names if each not in ("", "proxy_protocol"))),
        recursive=blocks.option("real_ip_recursive", recursive) == "on",
    )


def _with_error_pages(location: NginxLocation, blocks: Blocks) -> NginxLocation:
    """The controller also writes ``error_page`` for ``auth-signin`` and for ``custom-http-errors``."""
    settings, errors = blocks.settings, location.errors
    inner, server, http = (each.error_redirects for each in blocks.levels)
    module = "grpc" if settings and settings.backend.http2 else "proxy"
    switch = blocks.option(f"{module}_intercept_errors", "on" if errors and errors.of_application else "off")
    if errors and switch == "off":
        errors = attrs.evolve(errors, of_application=False)
    has_own_errors = settings and settings.annotations.declared.get("custom-http-errors")
    if errors and not has_own_errors:
        http = tuple(attrs.evolve(each, statuses=tuple(sorted({*each.statuses} - {*errors.statuses}))) for each in http)
        errors = None if inner or server else errors
    redirects = inner if has_own_errors or (location.auth and location.auth.signin) else inner or server or http
    return attrs.evolve(
        location,
        errors=errors,
        error_redirects=tuple(_with_named_location(each, blocks) for each in redirects),
        server_error_redirects=tuple(_with_named_location(each, blocks) for each in server or http),
        intercepts_errors=bool(redirects) and switch == "on",
    )


def _with_named_location(redirect: ErrorRedirect, blocks: Blocks) -> ErrorRedirect:
    if not redirect.target.startswith("@"):
        return redirect
    named_snippet = next((each.snippet for each in blocks.server.named_locations if each.path == redirect.target), None)
    if named_snippet is None:
        return ErrorRedirect(redirect.statuses)
    headers = _response_headers(attrs.evolve(blocks, inner=named_snippet))
    return attrs.evolve(redirect, script=(*named_snippet.guards, *named_snippet.script), response_headers=headers)


def _patterns(location: NginxLocation) -> Iterator[str]:
    """The patterns in the fields that older proxies read."""
    yield from (location.pattern, *(each.pattern for each in location.replacements))
    if location.client_certificate is not None:
        yield location.client_certificate.subject
    for branch in (*location.server_script, *location.script, *(location.auth.script if location.auth else ())):
        if branch.operator == "~":
            yield branch.operand
        yield from (each.subject for each in branch.statements if each.action == "rewrite")
