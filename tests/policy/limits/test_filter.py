"""Rate limits: N per unit with a burst of B lets N * t + B through."""

from __future__ import annotations

import attrs
import pytest

from meshd.errors import ConfigError
from meshd.net.http.headers import Headers, ResponseHead
from meshd.policy.limits import buckets, rules
from meshd.policy.limits.buckets import Buckets
from meshd.policy.limits.filter import RateLimiter
from meshd.protocol.snapshot.filters import AuthorizationRule, Condition
from meshd.protocol.snapshot.matches import Step
from meshd.request.exchange import Exchange, Reply
from meshd.request.filter_state import FilterStateStore
from tests.support.builders.exchanges import exchange_at
from tests.support.builders.snapshots import exact
from tests.support.mesh.filters import LIMIT, limiter


def admitted(item: RateLimiter, moments: list[float], **of: str) -> int:
    return sum(item.request(exchange_at(at, **of)) is None for at in moments)


def levels(item: RateLimiter) -> dict[bytes, list[float]]:
    """What the first limit keeps in memory."""
    room = item._compiled_limits[0].counter
    assert isinstance(room, Buckets)
    return room._levels


@pytest.mark.fast_sample(4)
@pytest.mark.parametrize(
    ("requests", "seconds", "burst"), [(60, 60.0, 5), (10, 1.0, 1), (1, 60.0, 1), (1000, 3600.0, 1000), (7, 1.0, 3)]
)
@pytest.mark.parametrize("every", [0.001, 0.0371, 1.0])
def test_it_lets_the_rate_and_the_burst_through(requests: int, seconds: float, burst: int, every: float) -> None:
    item = limiter(attrs.evolve(LIMIT, requests=requests, seconds=seconds, burst=burst))
    count = 4_000
    duration = (count - 1) * every
    allowed = requests / seconds * duration + burst
    offered = admitted(item, [1000.0 + number * every for number in range(count)])
    assert offered <= allowed + 1e-3
    if requests / seconds * every < 1 < burst:  # More is asked for than may pass, and nothing runs over.
        assert offered >= allowed - 1 - count * 1e-3 * every


def test_a_steady_stream_at_the_rate_is_never_refused() -> None:
    item = limiter(attrs.evolve(LIMIT, requests=10, seconds=1.0, burst=1))
    assert admitted(item, [number / 10 for number in range(5000)]) == 5000


def test_the_answer_says_when_to_come_back() -> None:
    item = limiter(attrs.evolve(LIMIT, requests=2, seconds=60.0, burst=1))
    assert item.request(exchange_at(0.0)) is None
    reply = item.request(exchange_at(10.0))
    assert reply is not None
    assert (reply.status, reply.flags, reply.detail, reply.grpc_status) == (429, ("RL",), "local_rate_limited", 8)
    assert dict(reply.headers) == {b"retry-after": b"20", b"x-envoy-ratelimited": b"true"}
    assert reply.reason == (
        "RateLimit default/reviews allows 2 requests per minute, 1 at once; the next request is possible in 20 s"
    )
    assert item.request(exchange_at(29.9)) is not None
    assert item.request(exchange_at(30.0)) is None


@pytest.mark.parametrize(
    ("by", "one", "same", "other"),
    [
        ("request.headers[X-Api-Key]", {"x_api_key": "a"}, {"x_api_key": "a", "path": "/b"}, {"x_api_key": "b"}),
        ("request.headers[x-api-key]", {}, {}, {"x_api_key": "b"}),
        ("request.headers[Host]", {"host": "a"}, {"host": "a", "path": "/b"}, {"host": "b"}),
        ("request.headers[:method]", {"method": "GET"}, {"path": "/b"}, {"method": "PUT"}),
        ("source.principal", {"principal": "a"}, {"principal": "a", "peer": "10.0.0.2"}, {"principal": "b"}),
        ("source.ip", {"peer": "10.0.0.1"}, {"peer": "10.0.0.1", "path": "/b"}, {"peer": "10.0.0.2"}),
        ("source.ip", {"peer": "2001:db8::1"}, {"peer": "2001:db8::2"}, {"peer": "2001:db8:0:1::1"}),
        ("request.path", {"path": "/a?x"}, {"path": "/a?y"}, {"path": "/b"}),
        ("source.namespace", {"namespace": "a"}, {"namespace": "a", "principal": "x"}, {"namespace": "b"}),
        ("request.method", {"method": "GET"}, {"path": "/b"}, {"method": "POST"}),
        ("request.host", {"host": "Shop.example:80"}, {"host": "shop.example"}, {"host": "www.shop.example"}),
    ],
)
def test_each_value_has_a_bucket(by: str, one: dict[str, str], same: dict[str, str], other: dict[str, str]) -> None:
    item = limiter(attrs.evolve(LIMIT, burst=1, by=(by,)))
    assert item.request(exchange_at(0.0, **one)) is None
    assert item.request(exchange_at(0.0, **same)) is not None
    assert item.request(exchange_at(0.0, **other)) is None


def test_several_attributes_count_together() -> None:
    item = limiter(attrs.evolve(LIMIT, burst=1, by=("source.ip", "request.path")))
    asked = [("10.0.0.1", "/a"), ("10.0.0.1", "/b"), ("10.0.0.2", "/a"), ("10.0.0.1", "/a")]
    answers = [item.request(exchange_at(0.0, path=path, peer=peer)) is None for peer, path in asked]
    assert answers == [True, True, True, False]


def test_remote_ip_is_what_trusted_hops_tell() -> None:
    item = limiter(attrs.evolve(LIMIT, burst=1, by=("remote.ip",)))
    for client, passes in (("192.0.2.1", True), ("192.0.2.2", True), ("192.0.2.1", False)):
        asked = exchange_at(0.0)
        asked.remote_host = client
        assert (item.request(asked) is None) is passes


def with_claims(claims: dict[str, object] | None, at: float = 0.0, **of: str) -> Exchange:
    """A request with a verified token."""
    made = exchange_at(at, **of)
    if claims is not None:
        made.request.claims = claims
    return made


@pytest.mark.parametrize(
    ("by", "one", "same", "other"),
    [
        ("request.auth.claims[plan]", {"plan": "gold"}, {"plan": "gold", "sub": "x"}, {"plan": "free"}),
        ("request.auth.claims[org][id]", {"org": {"id": 7}}, {"org": {"id": 7, "x": 1}}, {"org": {"id": 8}}),
        ("request.auth.claims[org][id]", None, {"org": "text"}, {"org": {"id": True}}),
        ("request.auth.claims[groups]", {"groups": ["a", "b"]}, {"groups": ["a", "b"]}, {"groups": ["a"]}),
        ("request.auth.claims[a b.c/d]", {"a b.c/d": "\ud800"}, {"a b.c/d": "\ud800"}, {}),
        ("request.auth.principal", {"iss": "i", "sub": "a"}, {"iss": "i", "sub": "a"}, {"iss": "i", "sub": "b"}),
    ],
)
def test_each_value_of_a_claim_has_a_bucket(by: str, one: object, same: object, other: object) -> None:
    item = limiter(attrs.evolve(LIMIT, burst=1, by=(by,)))
    answers = [item.request(with_claims(claims)) is None for claims in (one, same, other)]  # type: ignore[arg-type]
    assert answers == [True, False, True]


def test_nobody_can_pretend_to_be_two_others() -> None:
    item = limiter(attrs.evolve(LIMIT, burst=1, by=("request.auth.claims[name]", "request.path")))
    assert item.request(with_claims({"name": "ann\n/a"}, path="/b")) is None
    assert item.request(with_claims({"name": "ann"}, path="/a\n/b")) is None


GOLD = AuthorizationRule(claims=(Condition("request.auth.claims[plan]", exact("gold")),))
OTHERS = AuthorizationRule(claims=(Condition("request.auth.claims[plan]", (), exact("gold")),))


def test_a_limit_is_for_those_whom_it_names() -> None:
    by = ("request.auth.claims[sub]",)
    item = limiter(
        attrs.evolve(LIMIT, burst=4, by=by, only=GOLD), attrs.evolve(LIMIT, rule=1, burst=2, by=by, only=OTHERS)
    )

    def passing(**claims: object) -> int:
        return sum(item.request(with_claims(claims)) is None for _ in range(9))

    assert [passing(sub="a", plan="gold"), passing(sub="b", plan="free"), passing(sub="c"), passing()] == [4, 2, 2, 2]
    steps: list[Step] = []
    item.explain(with_claims({"sub": "a", "plan": "gold"}), steps.append)
    assert [(step.matched, step.because) for step in steps] == [
        (True, "at most 60 requests per minute for each request.auth.claims[sub], 4 at once (here 'a')"),
        (False, "request.auth.claims[plan]: not exact 'gold' != 'gold'"),
    ]


def test_a_dry_run_refuses_nobody_and_tells() -> None:
    item = limiter(
        attrs.evolve(LIMIT, burst=5),
        attrs.evolve(LIMIT, resource="RateLimit default/new", burst=2, dry_run=True),
        attrs.evolve(LIMIT, resource="RateLimit default/newer", burst=3, dry_run=True),
    )
    asked = [exchange_at(0.0) for _ in range(6)]
    assert [item.request(each) is None for each in asked] == [True] * 5 + [False]
    found = [each.metadata.get("envoy.filters.http.local_ratelimit") for each in asked]
    allowed, denied = {"dry_run_result": "allowed"}, {"dry_run_result": "denied", "dry_run_policy": "default/new"}
    assert found == [allowed, allowed, denied, *[{**denied, "dry_run_policy": "default/new,default/newer"}] * 2, None]
    assert item._dry_run is not None
    counted = {name: item._dry_run._counted.labels("default/new", name).value for name in ("allowed", "denied")}
    assert counted == {"allowed": 2, "denied": 3}
    steps: list[Step] = []
    item.explain(exchange_at(0.0), steps.append)
    assert steps[1].because == "in dry run, at most 60 requests per minute, 2 at once"


def test_callers_are_told_what_is_left() -> None:
    item = limiter(
        attrs.evolve(LIMIT, burst=3, adds_headers=True),
        attrs.evolve(LIMIT, rule=1, burst=2, by=("request.path",), adds_headers=True),
        attrs.evolve(LIMIT, resource="RateLimit default/silent", burst=1, by=("source.ip",)),
    )

    def limit_headers(**of: str) -> tuple[int, dict[bytes, bytes]]:
        asked = exchange_at(0.0, **of)
        reply = item.request(asked)
        head = ResponseHead(200 if reply is None else reply.status, Headers.of([(b"X-RateLimit-Limit", b"of the app")]))
        item.response(asked, head)
        return head.status, {name.removeprefix(b"x-ratelimit-"): value for name, value in head.headers.items()}

    assert limit_headers(path="/a", peer="10.0.0.1") == (200, {b"limit": b"2", b"remaining": b"1", b"reset": b"0"})
    assert limit_headers(path="/a", peer="10.0.0.2") == (200, {b"limit": b"2", b"remaining": b"0", b"reset": b"1"})
    assert limit_headers(path="/b", peer="10.0.0.3") == (200, {b"limit": b"3", b"remaining": b"0", b"reset": b"1"})
    assert limit_headers(path="/c", peer="10.0.0.4") == (429, {b"limit": b"3", b"remaining": b"0", b"reset": b"1"})


def test_an_attribute_that_requests_do_not_have_is_refused() -> None:
    with pytest.raises(ConfigError, match=r"cannot use the attribute 'source\.colour'"):
        limiter(attrs.evolve(LIMIT, by=("source.colour",)))
    with pytest.raises(
        ConfigError, match=r"cannot use request\.headers\[:colour\]; the supported attributes are :method, :path"
    ):
        limiter(attrs.evolve(LIMIT, by=("request.headers[:colour]",)))


def test_what_one_limit_refuses_uses_no_other() -> None:
    item = limiter(
        attrs.evolve(LIMIT, requests=1, seconds=3600.0, burst=3),
        attrs.evolve(LIMIT, rule=1, burst=1, by=("request.path",)),
    )
    assert admitted(item, [0.0] * 10, path="/a") == 1
    assert [admitted(item, [0.0], path=path) for path in ("/b", "/c", "/d")] == [1, 1, 0]


def test_the_number_of_buckets_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(buckets, "MAX_BUCKETS", 3)
    item = limiter(attrs.evolve(LIMIT, burst=2, by=("request.path",)))
    for number, path in enumerate("aabcdef"):
        item.request(exchange_at(number / 100, path=path))
    # Many other keys do not give a used-up limit back.
    assert [admitted(item, [0.1, 0.1], path=path) for path in "afb"] == [0, 1, 2]
    assert len(levels(item)) == 3


def test_a_long_value_costs_no_more_memory() -> None:
    item = limiter(attrs.evolve(LIMIT, burst=1, by=("request.path",)))
    paths = ["/" + "x" * 5000, "/" + "x" * 5000 + "y"]
    assert [admitted(item, [0.0, 0.0], path=path) for path in paths] == [1, 1]
    assert all(len(key) <= rules.MAX_KEY_SIZE for key in levels(item))


def test_what_was_used_stays_used_in_the_next_configuration() -> None:
    store = FilterStateStore()
    slow = attrs.evolve(LIMIT, requests=1, seconds=3600.0, burst=10)
    assert admitted(limiter(slow, store=store), [0.0] * 8) == 8
    wider = limiter(attrs.evolve(slow, burst=12), store=store)
    assert admitted(wider, [0.0] * 20) == 4
    # One more limit before it, of another kind, does not take its buckets; less burst does not make a debt.
    other = attrs.evolve(LIMIT, rule=0, by=("source.ip",), burst=100)
    after = limiter(other, attrs.evolve(slow, rule=1, burst=2), store=store)
    assert admitted(after, [0.0]) == 0
    assert admitted(after, [3600.0] * 3) == 1


def test_refusals_are_counted() -> None:
    item = limiter(LIMIT)
    admitted(item, [0.0] * 9)
    assert item._refused.labels("default/reviews").value == 4


def test_an_explanation_tells_of_the_limit_and_uses_nothing() -> None:
    item = limiter(attrs.evolve(LIMIT, rule=2, burst=1, by=("source.ip", "request.path")))
    steps: list[Step] = []
    answers: list[Reply | None] = [item.explain(exchange_at(0.0, path="/a"), steps.append) for _ in range(2)]
    assert answers == [None, None]
    said = "at most 60 requests per minute for each source.ip and request.path, 1 at once (here '10.0.0.1, /a')"
    assert steps[0] == Step("filter", 2, matched=True, because=said, resource=LIMIT.resource, name="rate-limit")
