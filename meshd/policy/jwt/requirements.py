"""The filter for Envoy's ``jwt_authn``: the first rule that matches a request names the tokens that it needs.

``filter.py`` verifies the tokens of each provider. This module combines the results.

Source: Envoy's ``source/extensions/filters/http/jwt_authn/{filter,verifier}.cc``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from meshd.certs.jwt.tokens import BadToken
from meshd.policy.context import FilterContext, filter_step
from meshd.policy.jwt.filter import (
    AsyncTokenCheck,
    FoundTokens,
    MissingToken,
    TokenCheck,
    UnknownTokenIssuer,
    is_preflight,
    refuse,
)
from meshd.policy.matchers import compile_conditions
from meshd.policy.metadata import CLAIMS_KEY, TOKENS_NAME
from meshd.protocol.snapshot.filters import TokenRequirements, TokenRules
from meshd.protocol.snapshot.matches import Recorder
from meshd.protocol.snapshot.matching import compile_string
from meshd.request.exchange import Exchange, Next, Reply, Response

NO_REQUIREMENT = -1
Verify = Callable[[TokenCheck], FoundTokens]
VerifiedTokens = list[tuple[int, FoundTokens]]
"""The valid tokens of a request, each with the index of its provider."""


class RequiredTokens:
    """The filter. It waits for missing keys.

    Raises (when created):
        ConfigError: a regular expression is not valid RE2.
    """

    def __init__(self, specification: TokenRequirements, context: FilterContext) -> None:
        self._specification = specification
        self._checks = [
            TokenCheck(TokenRules((each.rule,), each.reroute), context, check_preflights=True)
            for each in specification.providers
        ]
        self._loaders = [AsyncTokenCheck(each) for each in self._checks]
        self._rules = [
            (None if match.path is None else compile_string(match.path), compile_conditions(match), requirement)
            for match, requirement in specification.rules
        ]
        self._refused = TokenCheck(TokenRules(()), context).refused

    async def __call__(self, exchange: Exchange, next: Next) -> Response | Reply:
        requirement = self._requirement_for(exchange)
        for provider in dict.fromkeys(self._providers_of(requirement)):
            await self._loaders[provider].load_keys(exchange)
        reply = self._decide(exchange, requirement, lambda check: check.verify(exchange.request))
        if reply is None:
            return await next(exchange)
        self._refused.labels().inc()
        return reply

    def explain(self, exchange: Exchange, record: Recorder) -> Reply | None:
        """Decide without verifying signatures."""
        requirement = self._requirement_for(exchange)
        reply = self._decide(exchange, requirement, lambda check: check.assume_valid(exchange.request, record))
        reason = "the request has the tokens that it needs" if reply is None else reply.reason
        record(filter_step("tokens", reason, self._specification.resource))
        return reply

    def _requirement_for(self, exchange: Exchange) -> int:
        request = exchange.request
        if self._specification.allow_preflights and is_preflight(request):
            return NO_REQUIREMENT
        for path, rest, requirement in self._rules:
            if (path is None or path(request.path)) and (rest is None or rest(request)):
                return requirement
        return NO_REQUIREMENT

    def _providers_of(self, index: int) -> Iterator[int]:
        if index >= 0:
            requirement = self._specification.requirements[index]
            if requirement.provider >= 0:
                yield requirement.provider
            for part in requirement.parts:
                yield from self._providers_of(part)

    def _decide(self, exchange: Exchange, requirement: int, verify: Verify) -> Reply | None:
        try:
            verified = self._check_requirement(requirement, verify) if requirement >= 0 else []
        except BadToken as error:
            reply = refuse(exchange.request, error)
            reply.reason = f"{self._specification.resource}: {reply.reason}"
            return reply
        for check in self._checks:
            check.remove_forged_headers(exchange.request)
        for index, found in dict(verified).items():
            self._checks[index].forward(exchange, found)
            key, claims = self._specification.providers[index].metadata_key, found[0][1].claims
            if key:
                exchange.note({TOKENS_NAME: {key: claims}})
            if key == CLAIMS_KEY:
                exchange.request.claims = claims
        return None

    def _check_requirement(self, index: int, verify: Verify) -> VerifiedTokens:
        """The tokens that fulfil a requirement.

        Raises:
            BadToken: the request does not fulfil it.
        """
        requirement = self._specification.requirements[index]
        if requirement.provider >= 0:
            return [(requirement.provider, verify(self._checks[requirement.provider]))]
        if not requirement.one_of:
            return [each for part in requirement.parts for each in self._check_requirement(part, verify)]
        best_error: BadToken = MissingToken()
        for part in requirement.parts:
            try:
                return self._check_requirement(part, verify)
            except BadToken as error:
                # The error of the token's own provider is the most useful one.
                if isinstance(best_error, MissingToken) or not isinstance(error, MissingToken | UnknownTokenIssuer):
                    best_error = error
        if requirement.allow_failed or (requirement.allow_missing and isinstance(best_error, MissingToken)):
            return []
        raise best_error
