"""What a Password does outside of its scope: it covers other routes of its service, and hides its credentials."""

from __future__ import annotations

from collections.abc import Iterator

from meshd.grouping import grouped
from meshd.policy.authz.aliases import current_route
from meshd.policy.authz.attributes import path
from meshd.policy.authz.index import find_all
from meshd.policy.authz.rules import compile_scope
from meshd.policy.context import HEADER_REMOVED, FilterContext, filter_step
from meshd.policy.passwords.filter import Checked, PasswordFilter
from meshd.policy.passwords.verifier import credentials_of, remove_credentials
from meshd.protocol.snapshot.filters import CredentialRemoval, RoutePasswords
from meshd.protocol.snapshot.matches import Recorder
from meshd.protocol.snapshot.spellings import path_readings
from meshd.request.exchange import Exchange, Next, Reply, Response


class RoutePasswordFilter:
    """Checks the first password of the request's route that covers its path, unless it has passed another one."""

    def __init__(self, specification: RoutePasswords, context: FilterContext) -> None:
        by_route = []
        for each in specification.passwords:
            check = compile_scope(each.rule, "", 0).test, PasswordFilter(each.password, context)
            by_route += [(route, check) for route in each.routes]
        self._by_route = grouped(by_route)

    def _required(self, exchange: Exchange) -> Iterator[PasswordFilter]:
        route = current_route(exchange)
        if route is None:
            return
        for selects, password in self._by_route.get((route.origin.resource, route.origin.rule), ()):
            # A client cannot send two passwords. But a path with several readings must not open one by the other.
            if exchange.get_state(Checked) is not None and len(path_readings(path(exchange)) or ()) == 1:
                return
            if selects(exchange):
                yield password

    async def __call__(self, exchange: Exchange, next: Next) -> Response | Reply:
        for password in self._required(exchange):
            if (reply := await password.check(exchange)) is not None:
                return reply
        return await next(exchange)

    def explain(self, exchange: Exchange, record: Recorder) -> Reply | None:
        for password in self._required(exchange):
            record(filter_step("password", "it covers this route to its service too", password.resource))
            if (reply := password.explain(exchange, record)) is not None:
                return reply
        return None


class CredentialRemover:
    """Removes the header ``authorization`` if it names a user of one of the site's passwords.

    It does not check the password, because the response would then confirm guesses, and a mistyped one is still secret.
    """

    def __init__(self, specification: CredentialRemoval, context: FilterContext) -> None:
        self._log_default = context.log_default
        sites = [(compile_scope(rule, "", 0), password) for rule, password in specification.sites]
        self._passwords_of = find_all([(PasswordFilter(each, context), site.test, site.keys) for site, each in sites])

    async def __call__(self, exchange: Exchange, next: Next) -> Response | Reply:
        credentials = credentials_of(exchange) if b"authorization" in exchange.request.headers else None
        checked = exchange.get_state(Checked)
        if credentials is not None and not (checked and checked.forwards_header):
            for password in self._passwords_of(exchange):
                if await password.may_have_user(credentials.user):
                    remove_credentials(exchange, credentials)
                    reason = (
                        f"no path of the site gets the credentials of the users of {password.resource}: "
                        "if the application needs them, set forwardHeader: true"
                    )
                    self._log_default(HEADER_REMOVED, reason, exchange.connection.peer)
                    break
        return await next(exchange)
