"""The keys of a proxy follow the reviews of its service account."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
import trio

from meshd.app.control.kubernetes.secret_access import ALLOWED_TTL, SecretAccess
from meshd.app.control.proxies import SecretFinder
from meshd.config.compiler.incremental import IncrementalCompiler
from meshd.config.kinds.fields import Map
from meshd.config.kinds.kubernetes import Secret
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.secrets import PASSWORD_FILE, KeyAccess, may_have_key
from meshd.control.api.requests import Refusal
from meshd.control.publisher import Publisher
from meshd.protocol.snapshot.encoder import SnapshotHalf
from meshd.protocol.snapshot.root import SecretRef, Snapshot

NAMES = LISTENER, KEY, CA = "kubernetes-gateway://default/a", "kubernetes://a", "kubernetes://a-cacert"
MESH = Mesh(
    secrets={("default", "a"): Secret(stringData=Map({"tls.key": "KEY", "ca.crt": "CA"}))},
    gateway_secrets=frozenset({("default", LISTENER)}),
    gateway_accounts=frozenset({("default", "deployed")}),
)


@pytest.mark.parametrize(
    ("kind", "account", "without_role"),
    [("sidecar", "web", set()), ("gateway", "web", set()), ("gateway", "deployed", {LISTENER})],
)
async def test_keys_follow_the_last_result(nursery, autojump_clock, kind, account, without_role):
    async def review(*_):
        if result is None:
            raise Refusal(503, "no_kubernetes", "no response")
        return result

    shared = SnapshotHalf(Snapshot(secrets=tuple(SecretRef(name, "1") for name in NAMES)), "shared")
    access = SecretAccess(review, frozenset({"default/edge"}), lambda *_: (SnapshotHalf(Snapshot()), shared))
    publisher = Publisher(access.compile, IncrementalCompiler().write)
    publisher.publish(MESH)
    scope, find = ProxyAttributes(kind, service_account=account), SecretFinder(publisher, access)
    nursery.start_soon(access.run, publisher, SimpleNamespace(local_and_remote=[SimpleNamespace(scope=scope)]))
    publisher.current(scope)
    steps = [(None, "no response"), (False, "Role"), (None, "Role"), (True, ""), (None, ""), (False, "Role")]
    for result, refusal in steps:
        await trio.sleep(ALLOWED_TTL + 1)
        named = {name for name, version in publisher.current(scope).secrets.items() if version}
        assert named == ({CA, *without_role} if refusal == "Role" else set(NAMES)), result
        assert {name for name in NAMES if find(scope, name).key} == (without_role if refusal else set(NAMES))
        assert all(publisher.current(ProxyAttributes(service_account="edge")).secrets.values())
        lines = list(access.check(publisher, [SimpleNamespace(scope=scope)]))
        assert [f"--serviceaccount=default:{account}" in line.details[0] for line in lines] == [True] * (
            refusal == "Role"
        )
        await access.require(publisher, scope, [CA] if refusal else NAMES)
        if refusal:
            with pytest.raises(Refusal, match=refusal):
                await access.require(publisher, scope, [KEY])


def test_a_deployed_gateway_gets_the_hashes_of_its_password():
    name = f"{PASSWORD_FILE}default/users"
    request = "default", "web", name, {("default", name)}
    assert may_have_key(*request, KeyAccess.GATEWAY_API)
    assert not may_have_key(*request, KeyAccess.NONE)


async def test_suggests_no_role_beside_the_key_of_the_ca(nursery):
    async def review(*_):
        return False

    access = SecretAccess(review, frozenset(), lambda *_: (SnapshotHalf(Snapshot()), None), own_namespace="default")
    publisher = SimpleNamespace(mesh=MESH, publish=lambda _mesh: None)
    nursery.start_soon(access.run, publisher, SimpleNamespace(local_and_remote=[]))
    with pytest.raises(Refusal, match=r"add default/web to the Helm value control\.secretReaders"):
        await access.require(publisher, ProxyAttributes(service_account="web"), [KEY])
