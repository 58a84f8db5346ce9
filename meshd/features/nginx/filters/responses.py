"""Changes the headers of the responses of one location. Pure.

The order is that of nginx: hidden headers and replacements, HSTS, ``more_set_headers``, ``expires``, and ``add_header``.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from email.utils import formatdate
from typing import Final

from meshd.features.nginx.filters.request import NginxRequest
from meshd.features.nginx.filters.script import absolute_url
from meshd.features.nginx.filters.variables import Names, Template, compile_header
from meshd.net.http.headers import Headers, NameGroups
from meshd.protocol.snapshot.nginx import ADDED_STATUSES, Branch, HeaderChange, NginxLocation, Replacement
from meshd.protocol.snapshot.pcre import find_groups

_HIDDEN: Final = NameGroups(
    rb"x-(?:pad|accel-(?:expires|redirect|limit-rate|buffering|charset)|envoy-upstream-service-time)"
)
_SINGLE: Final = (b"etag", b"last-modified")
"""``add_header`` replaces these."""
_CHARSET: Final = re.compile(rb"; *charset=", re.IGNORECASE)
_REFRESH_URL: Final = re.compile(rb"(.*?url=)(.*)", re.IGNORECASE)

_Changes = tuple[tuple[HeaderChange, Template], ...]


class _Replacer:
    """One ``Replacement``."""

    def __init__(self, replacement: Replacement, names: Names) -> None:
        self.series = replacement.series or self
        self._replacement = replacement
        self._find = find_groups(replacement.pattern)
        parts = re.split(r"\$\{([1-9])\}", replacement.value)
        self._parts = [int(each) - 1 if index % 2 else compile_header(each, names) for index, each in enumerate(parts)]

    def __call__(self, request: NginxRequest, value: bytes) -> bytes | None:
        if (groups := self._find(value)) is None:
            return None
        # A snapshot that was saved before format 7 has no series.
        if self._replacement.sets_groups or not self._replacement.series:
            request.groups = groups if self._replacement.header == "location" else ()
        return b"".join(
            b"".join(groups[each : each + 1]) if isinstance(each, int) else each(request) for each in self._parts
        )


def _replace(replacers: Sequence[_Replacer], request: NginxRequest, value: bytes) -> bytes | None:
    """None if no replacement matches."""
    done: set[object] = set()
    for each in replacers:
        if each.series not in done and (replaced := each(request, value)) is not None:
            value = replaced
            done.add(each.series)
    return value if done else None


class ResponseHeaders:
    """The changes of one location, whose script has these ``branches``.

    Raises (when created):
        ConfigError: a pattern or a template is invalid.
    """

    def __init__(self, location: NginxLocation, branches: Iterable[Branch], names: Names) -> None:
        def compile_changes(changes: Iterable[HeaderChange]) -> _Changes:
            return tuple((each, compile_header(each.value, names)) for each in changes)

        self._location = location
        self._hidden = tuple(name.encode() for name in location.hidden_headers)
        self._changes = compile_changes(location.response_headers)
        self._branch_changes = tuple(compile_changes(each.response_headers) for each in branches)
        self._of_urls, self._of_cookies = (
            [_Replacer(each, names) for each in location.replacements if each.header == name]
            for name in ("location", "set-cookie")
        )

    def edit_upstream(self, request: NginxRequest, headers: Headers) -> None:
        """The changes for a response of the application."""
        headers.cut(_HIDDEN)
        for name in self._hidden:
            headers.remove(name)
        self.edit_cookies(request, headers)
        url = headers.get(b"location") if self._of_urls else None
        if url is not None and (url := _replace(self._of_urls, request, url)):
            headers.set(b"location", url if self._location.relative_redirects else absolute_url(request, url))
        refresh = _REFRESH_URL.fullmatch(headers.get(b"refresh") or b"") if self._of_urls else None
        if refresh and (url := _replace(self._of_urls, request, refresh[2])):
            headers.set(b"refresh", refresh[1] + url)

    def edit_cookies(self, request: NginxRequest, headers: Headers) -> None:
        """A cookie that a directive has matched gets the usual spaces."""
        cookies = headers.get_all(b"set-cookie") if self._of_cookies else ()
        if cookies:
            headers.remove(b"set-cookie")
        for cookie in cookies:
            pairs = (b"=".join(part.strip(b" ") for part in each.split(b"=", 1)) for each in cookie.split(b";"))
            headers.add(b"set-cookie", _replace(self._of_cookies, request, b"; ".join(pairs)) or cookie)
        if self._location.cookie is not None:
            _set_attributes(headers, *self._location.cookie, secure=request.exchange.request.scheme == b"https")

    def edit(self, request: NginxRequest, status: int, headers: Headers, branch: int, *, keeps_type: bool) -> bytes:
        """The changes for every response. ``branch`` is that of the script's ``Outcome``.

        Returns:
            The content type by which nginx selects the filters of the body.
        """
        location, of_branch = self._location, self._branch_changes[branch] if branch >= 0 else ()
        if location.hsts and request.exchange.connection.tls:
            headers.set(b"strict-transport-security", location.hsts.encode())
        _apply([each for each in (*self._changes, *of_branch) if _is_setting(each[0])], request, status, headers)
        # A block inherits expires and add_header only if it has none of its own.
        expiry = [each for each in of_branch if each[0].is_expiry] or [
            each for each in self._changes if each[0].is_expiry
        ]
        _apply(expiry, request, status, headers)
        content_type = _CHARSET.split(headers.get(b"content-type") or b"")[0].lower()
        if status == 204 and not keeps_type:
            headers.remove(b"content-type")
        if location.cors_origins not in ("", "*"):
            headers.add(b"vary", b"origin")
        additions = [each for each in of_branch if each[0].action == "add"]
        auth = location.auth
        if not additions and auth and auth.sets_cookies and (status in ADDED_STATUSES or auth.always_set_cookie):
            for cookie in request.auth_cookies:
                headers.add(b"set-cookie", cookie)
        _apply(additions or [each for each in self._changes if each[0].action == "add"], request, status, headers)
        return content_type


def _is_setting(change: HeaderChange) -> bool:
    return change.action == "set" and not change.is_expiry


def _apply(
    changes: Iterable[tuple[HeaderChange, Template]], request: NginxRequest, status: int, headers: Headers
) -> None:
    for change, template in changes:
        if change.action not in ("set", "add") or (change.statuses and status not in change.statuses):
            continue
        name, value = change.name.encode(), template(request)
        if change.date_offset is not None:
            value = formatdate(request.wall_clock() + change.date_offset, usegmt=True).encode()
        if name.endswith(b"*"):
            for each in {each for each in headers.names if each.startswith(name[:-1])}:
                headers.remove(each)
            continue
        if change.action == "set" and name == b"content-type" and value and not _CHARSET.search(value):
            # nginx keeps the character set of the application apart from the type.
            value = b"; charset=".join((value, *_CHARSET.split(headers.get(name) or b"")[1:2]))
        if change.action == "set" or name in _SINGLE:
            headers.remove(name)
        if value:
            headers.add(name, value.strip(b" \t"))


def _set_attributes(headers: Headers, name: str, attributes: str, *, secure: bool) -> None:
    """Replace the attributes of the cookie that the route has set for a new session."""
    cookies, start = headers.get_all(b"set-cookie"), name.encode() + b"="
    if not cookies or not cookies[-1].startswith(start):
        return
    ending = b"; Secure" if secure and "; Secure" not in attributes else b""
    headers.remove(b"set-cookie")
    for cookie in (*cookies[:-1], cookies[-1].partition(b";")[0] + attributes.encode() + ending):
        headers.add(b"set-cookie", cookie)
