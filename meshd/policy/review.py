"""Finds the filters of AuthorizationPolicies and AccessLists, and lets them decide again about running traffic. Pure.

No other filter decides again, so no limit is charged twice, and no script or password runs twice.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Any

import attrs

from meshd.net.http.body import EMPTY_BODY
from meshd.net.http.headers import RequestHead, ResponseHead
from meshd.policy.authz.aliases import remember_url
from meshd.policy.scopes import repeated_scopes, scopes_in
from meshd.protocol.snapshot.filters import AccessLists, Authorization, ExternalAuthorization, Scoped, TokenRules
from meshd.request.exchange import Exchange, NamedFilter, Reply, Response, is_async_filter


@attrs.frozen
class AccessFilter:
    """A filter that takes part in a review. Two are equal if they have the same settings."""

    specification: Authorization | AccessLists | ExternalAuthorization | Scoped | TokenRules
    item: Any = attrs.field(eq=False)

    def reads(self, sources: Collection[str]) -> bool:
        """See ``reads_lists``."""
        return reads_lists(self.specification, sources)


def access_filters(filters: Iterable[NamedFilter]) -> Iterator[AccessFilter]:
    """Those of a plan, in its order. ``find_refusal`` repeats the scopes, because the old plan may have rewritten the URL."""
    for named in filters:
        specification = named.identity
        if scopes := scopes_in(named):
            for scope in scopes:
                if isinstance(scope.specification.filter, AccessLists) and scope.original is None:
                    yield AccessFilter(scope.specification, scope)
        elif isinstance(specification, Authorization | AccessLists | TokenRules):
            yield AccessFilter(specification, named.item)
        elif isinstance(specification, ExternalAuthorization):
            # An EnvoyFilter has no policies, and the body of a running request is gone.
            can_decide = specification.policies and not specification.max_body_size
            if can_decide:
                yield AccessFilter(specification, named.item)


def reads_lists(specification: object, sources: Collection[str]) -> bool:
    """Whether a filter has an AccessList with one of these files, URLs or secrets."""
    if isinstance(specification, Scoped):
        specification = specification.filter
    if not isinstance(specification, AccessLists):
        return False
    return any(name in sources for listed in specification.lists for name in (listed.file, listed.url, listed.secret))


async def find_refusal(
    copy: Exchange, filters: Sequence[AccessFilter], passed: Sequence[AccessFilter], rewritten: RequestHead | None
) -> Reply | None:
    """Decide about the copy of a request. ``rewritten``: its head after scripts and ingress-nginx, if there are any."""
    for access_filter in filters:
        if (refusal := await _decide(copy, access_filter, passed)) is not None:
            return refusal
    if rewritten is None:
        return None
    remember_url(copy)
    copy.request.authority, copy.request.target, copy.route = rewritten.authority, rewritten.target, None
    for repetition in repeated_scopes(NamedFilter("", access_filter.item) for access_filter in filters):
        if (refusal := await _run(repetition.item, copy)) is not None:
            return refusal
    return None


async def _decide(copy: Exchange, access_filter: AccessFilter, passed: Sequence[AccessFilter]) -> Reply | None:
    match access_filter.specification:
        case Authorization():
            refusal: Reply | None = access_filter.item.review(copy)
            return refusal
        case TokenRules():
            # A new policy may need a token that no filter has verified yet. Only that policy can end the request.
            if not hasattr(copy.request, "claims"):
                await _run(access_filter.item, copy)
            return None
        case ExternalAuthorization(provider=provider) if _was_asked(provider, copy, passed):
            # It would refuse a token that has merely expired.
            return None
    return await _run(access_filter.item, copy)


def _was_asked(provider: str, copy: Exchange, passed: Iterable[AccessFilter]) -> bool:
    for earlier in passed:
        is_same = (
            isinstance(earlier.specification, ExternalAuthorization) and earlier.specification.provider == provider
        )
        if is_same and earlier.item.selects(copy):
            return True
    return False


async def _run(item: Any, copy: Exchange) -> Reply | None:
    result = await item(copy, _accept) if is_async_filter(item) else item.request(copy)
    return result if isinstance(result, Reply) else None


async def _accept(_: Exchange) -> Response:
    return Response(ResponseHead(200), EMPTY_BODY)
