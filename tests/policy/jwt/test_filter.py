"""Tokens of requests: which are good, what is said of the others, and what the application gets."""

from __future__ import annotations

import json
import random
from base64 import urlsafe_b64decode, urlsafe_b64encode
from typing import Any

import pytest

from meshd.certs.jwt.keys import read_keys
from meshd.net.http.headers import RequestHead
from meshd.policy.authz.filter import RequestAuthorization
from meshd.policy.context import FilterContext
from meshd.policy.jwt.filter import MAX_TRIED_KEYS, MissingToken, make_tokens, refuse
from meshd.protocol.snapshot.filters import (
    Authorization,
    AuthorizationPolicy,
    AuthorizationRule,
    Condition,
    Source,
    TokenRule,
    TokenRules,
)
from meshd.protocol.snapshot.matches import MatchKind, Step, StringMatch
from meshd.request.exchange import Exchange, HeadFilter
from tests.support.builders.exchanges import exchange
from tests.support.builders.snapshots import exact
from tests.support.builders.tokens import Signer, b64

NOW = 1_800_000_000.0
KEY = Signer()


def check(*rules: TokenRule, now: float = NOW) -> HeadFilter:
    return make_tokens(TokenRules(rules), FilterContext(random.Random(1), wall_clock=lambda: now))  # type: ignore[return-value]


def rule(**more: Any) -> TokenRule:
    return TokenRule(**{"issuer": "me", "keys": KEY.jwks, "lists": ("scope",), **more})


def bearer(token: str, *more: tuple[str, str], target: str = "/a") -> Exchange:
    return exchange(target=target, headers=(("Authorization", f"Bearer {token}"), *more))


def words(made: HeadFilter, asked: Exchange) -> tuple[int, str] | None:
    reply = made.request(asked)
    return None if reply is None else (reply.status, reply.body.decode())


@pytest.mark.parametrize(
    "algorithm", ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA"]
)
def test_every_algorithm(algorithm: str) -> None:
    signer = Signer(algorithm)
    made = check(rule(keys=signer.jwks))
    asked = bearer(signer.token(groups=["a"]))
    assert made.request(asked) is None
    assert asked.request.claims["groups"] == ["a"]
    assert b"authorization" not in asked.request.headers
    head, payload, signature = signer.token().split(".")
    other = b64(json.dumps({"iss": "me", "sub": "eve"}).encode())
    assert words(made, bearer(f"{head}.{other}.{signature}")) == (401, "Jwt verification fails")
    assert words(made, bearer(f"{head}.{payload}.AAAA{signature}")) == (401, "Jwt verification fails")


def test_the_last_of_many_keys_is_used() -> None:
    others = [{**Signer().jwk, "kid": "old"}] * MAX_TRIED_KEYS
    made = check(rule(keys=json.dumps({"keys": [*others, KEY.jwk]})))
    assert made.request(bearer(KEY.token())) is None
    assert "the issuer must set kid" in made.request(bearer(KEY.token({"kid": None}))).reason


MISMATCH = "Jwks doesn't have key to match kid or alg from Jwt"
FORM = "Jwt is not in the form of Header.Payload.Signature with two dots and 3 sections"


@pytest.mark.parametrize(
    ("token", "said"),
    [
        ("x", FORM),
        ("a.b.c.d", FORM),
        (KEY.token(much="x" * 20_000), FORM),
        (KEY.token({"alg": "none"}), "Jwt header [alg] is not supported"),
        (KEY.token({"alg": None}), "Jwt header [alg] field is required and must be a string"),
        (KEY.token({"alg": "HS256"}), MISMATCH),
        (KEY.token({"alg": "RS256"}), MISMATCH),
        (KEY.token({"kid": "other"}), MISMATCH),
        (KEY.token({"kid": 1}), "Jwt header [kid] field is not a string"),
        (KEY.token({"crit": ["exp"]}), "Jwt verification fails"),
        (Signer().token(), "Jwt verification fails"),
        (KEY.token() + "=", "Jwt signature is an invalid Base64url encoded"),
        (KEY.raw('{"alg":"ES256"}', '{"iss":"me","iss":"me"}'), "Jwt payload is an invalid JSON"),
        (KEY.raw('{"alg":"ES256"}', '{"iss":"me","a":NaN}'), "Jwt payload is an invalid JSON"),
        (KEY.raw('{"alg":"ES256"}', r'{"iss":"me","sub":"\ud800"}'), "Jwt payload is an invalid JSON"),
        (KEY.raw('{"alg":"ES256"}', '{"a":' * 2000 + "1" + "}" * 2000), "Jwt payload is an invalid JSON"),
        (KEY.raw('{"alg":"ES256"}', '{"a":' + "[" * 100 + "]" * 100 + "}"), "Jwt payload is an invalid JSON"),
        (KEY.raw('{"alg":"ES256"}', '{"b":[],"a":' + "[" * 99 + "]" * 99 + "}"), "Jwt issuer is not configured"),
        (KEY.token(iss="you"), "Jwt issuer is not configured"),
        (KEY.token(iss=None), "Jwt issuer is not configured"),
        (KEY.token(exp=NOW - 61), "Jwt is expired"),
        (KEY.token(exp=0), "Jwt is expired"),
        (KEY.token(nbf=NOW + 61), "Jwt not yet valid"),
        *(
            (KEY.token(**{each: "a"}), f"Jwt payload [{each}] field is not an integer")
            for each in ("exp", "nbf", "iat")
        ),
        (KEY.token(exp=True), "Jwt payload [exp] field is not an integer"),
        (KEY.token(exp=2**64), "Jwt payload [exp] field is not a positive 64 bit integer"),
        (KEY.token(aud=["a", 7]), "Jwt payload [aud] field is not a string or string list"),
        (KEY.token(aud={"a": "b"}), "Jwt payload [aud] field is not a string or string list"),
        (KEY.token({"b64": False}), "Jwt verification fails"),
        (KEY.token().rpartition(".")[0] + ".", FORM),
        (KEY.raw('{"alg":"ES256"}', "[]"), "Jwt payload is an invalid JSON"),
        (KEY.token(sub=7), "Jwt payload [sub] field is not a string"),
    ],
)
def test_what_is_said_of_bad_tokens(token: str, said: str) -> None:
    reply = check(rule()).request(bearer(token, target="/a?b=c"))
    assert reply is not None
    assert (reply.status, reply.body.decode()) == (401, said)
    assert dict(reply.headers)[b"www-authenticate"] == b'Bearer realm="http://reviews:9080/a", error="invalid_token"'
    assert reply.detail == f"jwt_authn_access_denied{{{said.replace(' ', '_')}}}"


def test_clocks_may_differ_by_a_minute_and_what_is_remembered_ends() -> None:
    moment = [NOW]
    context = FilterContext(random.Random(1), wall_clock=lambda: moment[0])
    made: Any = make_tokens(TokenRules((rule(),)), context)
    token = KEY.token(exp=NOW - 59, nbf=NOW - 100)
    assert words(made, bearer(token)) is None
    assert words(made, bearer(token)) is None
    moment[0] += 2
    assert words(made, bearer(token)) == (401, "Jwt is expired")


def test_audiences() -> None:
    made = check(rule(audiences=("https://shop/", "other")))
    assert words(made, bearer(KEY.token(aud="http://shop"))) is None
    assert words(made, bearer(KEY.token(aud=["x", "other"]))) is None
    assert words(made, bearer(KEY.token(aud="x"))) == (403, "Audiences in Jwt are not allowed")
    assert words(made, bearer(KEY.token())) == (403, "Audiences in Jwt are not allowed")


def test_who_has_no_token_passes_and_a_preflight_has_none() -> None:
    made = check(rule())
    assert words(made, exchange()) is None
    assert words(made, exchange(headers=(("authorization", "Basic eA=="),))) is None
    preflight = (("origin", "http://a"), ("access-control-request-method", "GET"), ("authorization", "Bearer x"))
    assert words(made, exchange("OPTIONS", headers=preflight)) is None


def test_a_required_token() -> None:
    made = check(rule(required=True), rule(issuer="you", headers=(("x-jwt", ""),)), rule(issuer="late"))
    reply = made.request(exchange(headers=(("x-jwt", KEY.token(iss="you")),)))
    assert reply is not None
    assert (reply.status, reply.body) == (401, b"Jwt is missing")
    assert dict(reply.headers)[b"www-authenticate"] == b'Bearer realm="http://reviews:9080/reviews/0"'
    assert reply.detail == "jwt_authn_access_denied{Jwt_is_missing}"
    assert words(made, bearer(KEY.token())) is None
    assert words(made, bearer(KEY.token(), ("x-jwt", KEY.token(iss="you")))) is None
    assert words(made, bearer(KEY.token(), ("x-jwt", KEY.token(iss="me")))) == (401, "Jwt issuer is not configured")
    assert words(made, exchange(target=f"/?access_token={KEY.token()}")) is None
    assert words(made, bearer(KEY.token(iss="late"))) == (401, "Jwt issuer is not configured")
    preflight = (("origin", "http://a"), ("access-control-request-method", "GET"))
    assert words(made, exchange("OPTIONS", headers=preflight)) is None
    assert words(made, exchange("OPTIONS")) == (401, "Jwt is missing")


def test_an_explanation_of_a_required_token() -> None:
    made: Any = check(rule(required=True))
    steps: list[Step] = []
    assert made.explain(exchange(), steps.append).status == 401
    assert steps[-1].because == "Jwt is missing: every request needs a token of me"
    assert made.explain(bearer(KEY.token()), steps.append) is None


def test_places() -> None:
    token = KEY.token()
    asked = exchange(target=f"/a?x=1&access_token={token}&y=2")
    assert words(check(rule()), asked) is None
    assert asked.request.target == b"/a?x=1&y=2"
    made = check(rule(headers=(("x-jwt", "T:"),), parameters=("t",), cookies=("c",)))
    for carried in (
        exchange(headers=(("X-Jwt", f"t:{token}"),)),
        exchange(target=f"/?t={token}"),
        exchange(headers=(("cookie", f"a=b; c={token}"),)),
    ):
        assert words(made, carried) is None
        assert carried.request.claims["sub"] == "anna"
    assert words(made, bearer("nonsense")) is None, "this rule does not look there"
    assert words(made, exchange(headers=(("x-jwt", "T:x"),))) == (401, FORM)
    bare = check(rule(), rule(issuer="you", headers=(("authorization", ""),)))
    assert words(bare, bearer(token)) is None, "of two prefixes the longer one counts"
    assert words(bare, exchange(headers=(("authorization", KEY.token(iss="you")),))) is None
    twice = bearer(token, ("authorization", f"Bearer {token}"))
    assert words(check(rule()), twice) == (401, "Found multiple Jwt tokens")


def test_rules_of_several_issuers_share_a_place_and_every_token_must_be_good() -> None:
    you = Signer("EdDSA")
    made = check(rule(), rule(audiences=("b",)), rule(issuer="you", keys=you.jwks, headers=(("x-you", ""),)))
    good = you.token(iss="you")
    both = bearer(KEY.token(aud="b"), ("x-you", good))
    assert words(made, both) is None
    assert both.request.claims["iss"] == "me"
    assert words(made, bearer(KEY.token(), ("x-you", "x.y.z"))) == (401, "Jwt header is an invalid Base64url encoded")
    assert words(check(rule(issuer="", keys=you.jwks)), bearer(good)) is None, "a rule without an issuer takes any"


def test_what_the_application_is_told_nobody_else_can_say() -> None:
    told = (("x-sub", "sub"), ("x-group", "org.group"), ("x-role", "https://a.b/role"), ("x-n", "n"), ("x-list", "l"))
    made = check(rule(keep=True, payload_header="x-payload", claim_headers=(*told, ("x-bad", "bad"))))
    token = KEY.token(**{"org": {"group": "g"}, "https://a.b/role": True, "n": 7.0, "l": ["a"], "bad": "a\r\nb: c"})
    asked = bearer(token, ("x-sub", "root"), ("X_Sub", "root"), ("X-Bad", "root"))
    assert words(made, asked) is None
    headers = dict(asked.request.headers.items())
    assert headers.pop(b"authorization") == f"Bearer {token}".encode()
    assert headers == {
        b"x-payload": token.split(".")[1].encode(),
        b"x-sub": b"anna",
        b"x-group": b"g",
        b"x-role": b"true",
        b"x-n": b"7",
        b"x-list": b"WyJhIl0=",
    }
    nobody = exchange(headers=(("x-sub", "root"), ("x-payload", "root")))
    assert words(made, nobody) is None
    assert len(nobody.request.headers) == 0


def test_weak_private_and_foreign_keys_are_none() -> None:
    keys = [Signer("RS256", bits=1024).jwk, {"kty": "oct", "k": "eA"}, {"kty": ["EC"]}, {**KEY.jwk, "use": "enc"}, 7]
    keys += [{**KEY.jwk, "key_ops": each} for each in (["encrypt"], "verify")]
    keys += [{**KEY.jwk, "kid": 7}, {**Signer("EdDSA").jwk, "crv": "X25519"}]
    for data in ([], {"keys": 7}):
        assert read_keys(data) == ()
    made = check(rule(keys=json.dumps({"keys": keys})))
    assert words(made, bearer(KEY.token())) == (401, "Jwks doesn't have any valid public key")
    only = check(rule(keys=json.dumps({"keys": [{**Signer("RS256").jwk, "alg": "PS256"}]})))
    assert words(only, bearer(Signer("RS256").token())) == (401, MISMATCH)


@pytest.mark.parametrize(
    ("made", "expected"),
    [
        (AuthorizationRule((Source(request_principals=exact("me/anna")),)), True),
        (AuthorizationRule((Source(request_principals=exact("me/eve")),)), False),
        (AuthorizationRule((Source(not_request_principals=(StringMatch(MatchKind.NON_EMPTY),)),)), False),
        (AuthorizationRule(claims=(Condition("request.auth.principal", exact("me/anna")),)), True),
        (AuthorizationRule(claims=(Condition("request.auth.claims[scope]", exact("write")),)), True),
        (AuthorizationRule(claims=(Condition("request.auth.claims[org][group]", exact("x", "g")),)), True),
        (AuthorizationRule(claims=(Condition("request.auth.claims[org]", exact("g")),)), False),
        (AuthorizationRule(claims=(Condition("request.auth.claims[n]", (), exact("7")),)), True),
        (AuthorizationRule(claims=(Condition("request.auth.claims[scope]", (), exact("read")),)), False),
    ],
)
def test_policies_ask_what_a_token_says(made: AuthorizationRule, *, expected: bool) -> None:
    asked = bearer(KEY.token(scope="read write", org={"group": "g"}, n=7))
    assert check(rule()).request(asked) is None
    policy = RequestAuthorization(Authorization(allow=(AuthorizationPolicy("p", (made,)),)))
    assert (policy.request(asked) is None) is expected


def test_an_explanation_believes_what_is_well_formed() -> None:
    steps: list[Step] = []
    made: Any = check(rule())
    assert made.explain(asked := bearer(Signer().token(exp=1)), steps.append) is None
    assert asked.request.claims["sub"] == "anna"
    assert made.explain(bearer(KEY.token(iss="you")), steps.append).status == 401
    assert made.explain(exchange(), steps.append) is None
    assert [step.because for step in steps] == [
        "a token of me; the explanation assumes that it is signed and not expired",
        "Jwt issuer is not configured: it is 'you'",
        "the request has no token; this filter allows such requests",
    ]


def test_an_explanation_checks_the_audience() -> None:
    assert check(rule(audiences=("shop",))).explain(bearer(KEY.token(aud="bank")), lambda _step: None).status == 403


def test_a_signature_has_only_one_form() -> None:
    signed, _, signature = KEY.token().rpartition(".")
    numbers = urlsafe_b64decode(f"{signature}==")
    longer = b64(numbers[:32] + b"\0" + numbers[32:])
    assert words(check(rule()), bearer(f"{signed}.{longer}")) == (401, "Jwt verification fails")


def test_claims_as_headers() -> None:
    claims = {"number": 1.5, "nothing": None, "text": "a", "list": ["é"], "cr": "a\rb", "lf": "a\nb: c"}
    names = ("number", "absent", "text.inner", "list", "cr", "lf")
    request = bearer(KEY.token(**claims))
    assert check(rule(claim_headers=tuple((f"x-{each}", each) for each in names))).request(request) is None
    assert dict(request.request.headers.items()) == {b"x-number": b"1.5", b"x-list": b64('["é"]'.encode()).encode()}


def test_other_credentials_in_one_place_do_not_hide_a_token_in_the_next() -> None:
    request = exchange(target=f"/a?access_token={Signer().token()}", headers=(("authorization", "Basic YTpi"),))
    assert words(check(rule()), request) == (401, "Jwt verification fails")


OTHER, EDWARDS = Signer(kid="other"), Signer("EdDSA")
KEYS = json.dumps({"keys": [EDWARDS.jwk, OTHER.jwk, KEY.jwk]})


@pytest.mark.parametrize(("kid", "status"), [("k1", None), (None, None), ("other", 401)])
def test_only_the_named_key_verifies_a_token(kid: str | None, status: int | None) -> None:
    reply = check(rule(keys=KEYS)).request(bearer(KEY.token({"kid": kid})))
    assert (reply and reply.status) == status


def test_each_rule_of_an_issuer_accepts_its_tokens() -> None:
    made = check(rule(audiences=("a",)), rule(audiences=("b",)))
    assert [words(made, bearer(KEY.token(aud=each))) is None for each in "abc"] == [True, True, False]


TOKEN = KEY.token()
COOKIE, PARAMETER = rule(cookies=("c",)), rule(parameters=("t",))
PLACES = {
    "only a cookie": ([COOKIE], "/", {"authorization": f"Bearer {TOKEN}"}, "absent"),
    "only a parameter": ([PARAMETER], "/", {"authorization": f"Bearer {TOKEN}"}, "absent"),
    "another cookie": ([COOKIE], "/", {"cookie": "cc=a"}, "absent"),
    "another parameter": ([PARAMETER], "/?tt=a", {}, "absent"),
    "padded cookie": ([COOKIE], "/", {"cookie": f"c={TOKEN}="}, "refused"),
    "padded parameter": ([PARAMETER], f"/?t={TOKEN}=", {}, "refused"),
    "shorter prefix": ([rule(), rule(headers=(("authorization", "B"),))], "/", {"authorization": f"Bearer {TOKEN}"}, "valid"),
    "prefix of another header": ([rule(), rule(headers=(("x", ""),))], "/", {"x": f"Bearer {TOKEN}"}, "refused"),
}  # fmt: skip


@pytest.mark.parametrize("case", PLACES)
def test_no_token_is_overlooked(case: str) -> None:
    rules, target, headers, expected = PLACES[case]
    request = exchange(target=target, headers=tuple(headers.items()))
    reply = check(*rules).request(request)
    assert ("refused" if reply else "valid" if hasattr(request.request, "claims") else "absent") == expected


@pytest.mark.parametrize(("query", "rest"), [("", b"/a"), ("&b=?&t2=c=d", b"/a?b=?&t2=c=d")])
def test_no_token_stays_in_the_query(query: str, rest: bytes) -> None:
    made, request = check(PARAMETER), exchange(target=f"/a?t={TOKEN}{query}")
    assert (made.request(request), request.request.target, request.reroute) == (None, rest, False)
    refusal = made.request(exchange(target=f"/a?t=secret{query}"))
    assert b'realm="http://reviews:9080/a",' in dict(refusal.headers)[b"www-authenticate"]


def test_a_header_with_an_underscore_cannot_be_forged_with_a_hyphen() -> None:
    request = exchange(headers=(("x_user", "root"), ("x-user", "root"), ("x.user", "root"), ("xauser", "a")))
    assert check(rule(claim_headers=(("x_user", "sub"),))).request(request) is None
    assert dict(request.request.headers.items()) == {b"xauser": b"a"}


def test_an_explanation_loads_no_keys_and_ignores_the_token_of_a_preflight() -> None:
    made: Any = check(rule(keys="", keys_url="http://a/keys"))
    preflight = (("origin", "http://a"), ("access-control-request-method", "GET"), ("authorization", "Bearer x"))
    for request in (bearer(TOKEN), exchange("OPTIONS", headers=preflight)):
        assert made.explain(request, lambda _step: None) is None


@pytest.mark.parametrize("subject", ["a", "ab", "abc"])
def test_the_signature_covers_the_padding(subject: str) -> None:
    parts = (b'{"alg": "ES256"}', json.dumps({"iss": "me", "sub": subject}).encode())
    signed = b".".join(map(urlsafe_b64encode, parts))
    token, made = (signed + b"." + urlsafe_b64encode(KEY.sign(signed))).decode(), check(rule())
    assert words(made, bearer(token)) is None
    assert words(made, bearer(token.replace("=", ""))) == (401, "Jwt verification fails")
    assert words(made, bearer(token + "=")) == (401, "Jwt signature is an invalid Base64url encoded")


def test_a_challenge_has_no_part_of_the_query():
    assert "secret" not in str(refuse(RequestHead(b"GET", b"/a?token=secret?b"), MissingToken()).headers)
