"""The access rules of EnvoyFilters at a real proxy."""

from __future__ import annotations

import pytest
import trio

from meshd.net.abc import TlsInfo
from meshd.policy.authz.rbac import RbacFilter
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.protocol.snapshot.rbac import RBAC_NAME, RbacAttribute, RbacCondition, RbacRules
from tests.support.builders.envoy import HAS_ROLE, OWN_TOKENS, SIGNER, access, block, patch, path, policy, typed
from tests.support.builders.envoy_filters import TYPES, envoy_filter, inserted
from tests.support.builders.exchanges import exchange
from tests.support.builders.pki import RATINGS
from tests.support.builders.tls import issue, mesh_client
from tests.support.mesh.proxies import CLIENT, CLOSED, start_proxy

MUTUAL = mesh_client(issue(RATINGS))
REQUESTS = {
    "plain": {},
    "admin": {"target": "/x/../admin?a"},
    "role": {"headers": {"x-role": "a", "x-forwarded-for": "192.0.2.1"}},
    "mutual": {"context": MUTUAL, "server_name": "a.test"},
}
ADMIN, ROLE = path(exact="/admin"), {"header": {"name": "x-role", "present_match": True}}
MATCHES = [
    (policy(ADMIN), "admin"),
    (policy({"not_rule": ADMIN}), "plain role mutual"),
    (policy({"or_rules": {"rules": [ADMIN, ROLE]}}), "admin role"),
    (policy({"and_rules": {"rules": [path(exact="/"), ROLE]}}), "role"),
    ({"permissions": [ADMIN, ROLE], "principals": [{"authenticated": {}}, ROLE]}, "role"),
    (policy({"requested_server_name": {"exact": "a.test"}}), "mutual"),
    (policy(principal={"authenticated": {}}), "mutual"),
    (policy(principal={"authenticated": {"principal_name": {"exact": RATINGS}}}), "mutual"),
    (policy(principal={"authenticated": {"principal_name": {"suffix": "/other"}}}), ""),
    (policy(principal=block("source_ip", CLIENT)), "plain admin role mutual"),
    (policy(principal=block("direct_remote_ip", "192.0.2.1")), ""),
    (policy(principal=block("remote_ip", "192.0.2.0", 24)), "role"),
]


def rbac(**settings: object) -> dict[str, object]:
    return inserted(typed("rbac.v3.RBAC", **settings), next(iter(settings)))


async def test_policies(nursery: trio.Nursery, autojump_clock) -> None:
    proxy = await start_proxy(nursery, "")

    async def refused(*patches: object) -> str:
        proxy.load(envoy_filter(*patches))
        return " ".join([name for name, each in REQUESTS.items() if await proxy.status(**each) != 200])

    for matching, names in MATCHES:
        assert await refused(rbac(rules=access("DENY", a=matching))) == names, matching
    assert await refused(rbac(rules=access("ALLOW", a=policy(ADMIN), b=policy(ROLE)))) == "plain mutual"
    shadow = rbac(shadow_rules=access("DENY", a=policy(ADMIN)))
    assert await refused(shadow) == ""
    proxy.load(envoy_filter(inserted(OWN_TOKENS), rbac(rules=access("ALLOW", a=policy(HAS_ROLE)))))
    tokens = [{"x-token": SIGNER.token(roles=[each])} for each in ("admin", "user")]
    assert [await proxy.status("/", each) for each in tokens] == [200, 403]


@pytest.mark.parametrize(("address", "status"), [(CLIENT, 200), ("192.0.2.1", CLOSED)])
async def test_the_network_filter(nursery: trio.Nursery, autojump_clock, address: str, status: int) -> None:
    rules = access("ALLOW", a=policy(principal=block("direct_remote_ip", address)))
    value = {
        "name": "own",
        "typed_config": {"@type": f"{TYPES}.network.rbac.v3.RBAC", "stat_prefix": "a", "rules": rules},
    }
    proxy = await start_proxy(nursery, envoy_filter(patch("NETWORK_FILTER", "INSERT_FIRST", value, "SIDECAR_INBOUND")))
    assert await proxy.status() == status


@pytest.mark.parametrize("trusted", [True, False])
def test_only_a_trusted_certificate_has_names(*, trusted: bool) -> None:
    name = RbacCondition(attribute=RbacAttribute.PRINCIPAL, text=StringMatch(MatchKind.EXACT, "a.test"))
    handshake = TlsInfo("TLSv1.3", "", "", "", "", trusted=trusted, peer_dns=("a.test",))
    reply = RbacFilter(RbacRules("filter", (name,), (("a", 0),))).request(exchange(handshake=handshake))
    assert (reply is None) == trusted


@pytest.mark.parametrize(
    ("connection", "name", "allowed"),
    [
        ({"principal": "a/b"}, StringMatch(MatchKind.EXACT, "spiffe://a/b"), True),
        ({"principal": "", "handshake": TlsInfo("", "", "", "", "")}, StringMatch(MatchKind.REGEX, ".*"), False),
        ({"mtls": False}, None, True),
        ({"tls": False}, None, True),
    ],
)
def test_authenticated_clients(connection: dict[str, object], name: StringMatch | None, *, allowed: bool) -> None:
    rules = RbacRules("filter", (RbacCondition(attribute=RbacAttribute.PRINCIPAL, text=name),), (("a", 0),))
    request = exchange(**connection)
    assert (RbacFilter(rules).request(request) is None) == allowed
    assert request.metadata[RBAC_NAME][rules.metadata_keys[0]] == ("allowed" if allowed else "denied")
