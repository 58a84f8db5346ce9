"""Whatever team a writes, team b's new endpoint, policy and revocation arrive, and Envoy accepts the translation."""

import json
from random import Random

import attrs
import pytest

from meshd.app.envoy.rejections import RejectionSearch
from meshd.app.envoy.translation import SnapshotTranslator
from meshd.app.proxy.sources.compiler import MeshSecrets
from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.envoy.context import EnvoyLimits, EnvoySockets
from meshd.errors import MeshdError
from meshd.net.tls.connection import wrap_client
from meshd.protocol.snapshot.decoder import DecodeMemo, decode
from meshd.protocol.snapshot.encoder import encode
from tests.robustness.teams.envoy import EnvoyJudge
from tests.robustness.teams.mutations import DOCUMENTS, MUTATIONS, Mutation
from tests.support.builders.documents import documents
from tests.support.builders.pki import make_crl
from tests.support.builders.resources import (
    gateway,
    http_gateway,
    ingress_policy,
    mesh_config,
    route_to,
    static_service,
)
from tests.support.builders.tls import CA, EPOCH, issue, tls_client
from tests.support.mesh.proxies import GATEWAY, HOST, SIDECAR, start_proxy
from tests.support.servers.envoy import envoy_path, static_bootstrap

PORTS = (9001, 9002)
CLIENTS = {port: issue(None, dns=["client"]) for port in PORTS}
SERVER = issue(None, dns=["b.test"])


def partner_gateway(revoked):
    crl = make_crl(CA, revoked, now=EPOCH)
    data = {"tls.crt": SERVER.chain_pem, "tls.key": SERVER.key_pem, "ca.crt": CA.root_pem, "ca.crl": crl}
    secret = {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": "b", "namespace": "istio-system"},
        "stringData": data,
    }
    server = "{port: {number: 9443, name: b, protocol: HTTPS}, hosts: [b.test], tls: {mode: MUTUAL, credentialName: b}}"
    return f"{gateway(server, 'partners', 'istio-system')}\n---\n{json.dumps(secret)}\n---\n"


TEAM_B = {
    port: documents(
        http_gateway("shared", namespace="istio-system")
        + mesh_config("ingressNginx: {}")
        + partner_gateway(CLIENTS[port])
        + static_service("b.test", HOST, target=port)
        + route_to("b", "b.test", "b.test", gateway="istio-system/shared")
        + ingress_policy(
            "AuthorizationPolicy", "b", f"action: DENY, rules: [{{to: [{{operation: {{paths: [/{port}]}}}}]}}]"
        )
    )
    for port in PORTS
}
PARTS = 19


def accepted(mutations):
    """The mutations that validation lets pass."""
    return ((each, found) for each in mutations if (found := each.documents()))


class Team:
    """Team b's view of one proxy."""

    async def start(self, nursery, attributes):
        self.secrets, self.flow, self.memo = (
            MeshSecrets(attributes, Mesh.of(TEAM_B[PORTS[0]])),
            MeshDataflow(),
            DecodeMemo(),
        )
        self.proxy = await start_proxy(nursery, "", attributes, self.secrets)
        self.engine, self.changes = self.proxy.running.engine, 0
        for port in PORTS:
            await self.proxy.running.upstream(f"{HOST}:{port}", str(port))
        return self

    async def change(self, team_a):
        """Move team b's endpoint, deny another path, revoke another client, and see all. Returns the running snapshot."""
        self.changes += 1
        port = PORTS[self.changes % 2]
        scope = self.proxy.attributes
        self.secrets.mesh = Mesh.of((*team_a, *TEAM_B[port]))
        compiled = compile_snapshot(self.secrets.mesh, scope, self.flow)
        encoded = encode(compiled, self.flow.encoded, scope.reads)
        snapshot = decode(encoded.manifest, encoded.parts.__getitem__, self.memo)
        self.engine.commit(self.engine.prepare(snapshot, isolate=True))
        running, is_gateway = self.proxy.running, scope.kind == "gateway"
        address = self.proxy.address(80) if is_gateway else running.address("virtualOutbound")
        assert (await running.client.get(address, "/", host="b.test")).body == b"%d" % port
        if is_gateway:
            assert (await running.client.get(address, f"/{port}", host="b.test")).status == 403
            assert [each for each in PORTS if not await self.accepts(CLIENTS[each])] == [port]
        return self.engine.running_part(snapshot)

    async def accepts(self, client):
        connection = await self.proxy.running.network.connect(self.proxy.address(9443))
        try:
            tls = await wrap_client(connection, tls_client(client), server_hostname="b.test")
            await tls.send(b"GET / HTTP/1.1\r\nhost: b.test\r\n\r\n")
            return (await tls.receive()).startswith(b"HTTP/1.1")
        except MeshdError:
            return False
        finally:
            connection.close()

    def envoy_bootstrap(self, snapshot, folder, translator=None):
        translator = translator or SnapshotTranslator(EnvoySockets(str(folder)), EnvoyLimits(), "")
        return static_bootstrap(translator.translate(snapshot, self.engine.addresses, None, isolate=True), str(folder))

    async def repaired_bootstrap(self, snapshot, folder):
        """The translation without the parts that the supervisor finds after a rejection."""
        translator = SnapshotTranslator(EnvoySockets(str(folder)), EnvoyLimits(), "")
        while True:
            resources = translator.translate(snapshot, self.engine.addresses, None, isolate=True)
            sent = translator.isolation.apply(snapshot)
            search = RejectionSearch(envoy_path(), translator.context(sent), resources, sent.endpoints)
            if not translator.reject(await search.find()):
                return self.envoy_bootstrap(snapshot, folder, translator)


@pytest.fixture
def clock(mock_clock):
    """Real time from 0, at which the certificates are valid."""
    mock_clock.rate = 1
    return mock_clock


def sample_and_parts():
    """A sample of the mutations, and all of them in parts that are short enough for CI."""
    sample = pytest.param(Random(0).sample(MUTATIONS, 60), False, marks=pytest.mark.slow, id="sample")
    marks = [pytest.mark.long, pytest.mark.timeout(900)]
    parts = [pytest.param(MUTATIONS[part::PARTS], True, marks=marks, id=f"part{part}") for part in range(PARTS)]
    return pytest.mark.parametrize(("mutations", "repairs"), [sample, *parts])


def test_the_unchanged_resources_are_valid():
    assert all(each and not each.stands_in for each in DOCUMENTS)


def test_a_long_type_of_a_filter_is_unknown():
    path = ("spec", "configPatches", 0, "patch", "value", "typed_config", "@type")
    assert Mesh.of(Mutation(len(DOCUMENTS) - 1, path, "a" * 70_000 + ".cors.v3.Cors").documents()).refusals


@sample_and_parts()
@pytest.mark.parametrize("attributes", [GATEWAY, SIDECAR], ids=["gateway", "sidecar"])
@pytest.mark.sample(1)
async def test_the_changes_of_the_other_team_arrive(nursery, clock, tmp_path, attributes, mutations, repairs):
    team = await Team().start(nursery, attributes)
    judge = EnvoyJudge(team.envoy_bootstrap(await team.change(DOCUMENTS), tmp_path), tmp_path)
    for mutation, team_a in accepted(mutations):
        try:
            judge.add(team.envoy_bootstrap(await team.change(team_a), tmp_path), MUTATIONS.index(mutation))
        except Exception as error:
            error.add_note(str(mutation))
            raise
    # Each rejection needs many runs of Envoy.
    for index in judge.rejections() if repairs else ():
        snapshot = await team.change(MUTATIONS[index].documents())
        repaired = await team.repaired_bootstrap(snapshot, tmp_path)
        assert EnvoyJudge(repaired, tmp_path).rejections() == {}, str(MUTATIONS[index])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("attributes", "text"),
    [
        (GATEWAY, r"Ingress spec.rules[0].host = 'nginx.a.test\n'"),
        (SIDECAR, "ServiceEntry spec.addresses[0] = 'fe80::1%a'"),
    ],
    ids=["domain", "address"],
)
async def test_envoy_accepts_the_parts_that_no_search_covers(nursery, clock, tmp_path, attributes, text):
    team = await Team().start(nursery, attributes)
    mutation = next(each for each in MUTATIONS if str(each) == text)
    snapshot = await team.change(mutation.documents())
    assert EnvoyJudge(team.envoy_bootstrap(snapshot, tmp_path), tmp_path).rejections() == {}


@pytest.mark.slow
async def test_a_server_that_envoy_rejects_is_closed_alone(nursery, clock, tmp_path):
    team = await Team().start(nursery, GATEWAY)
    mutation = Mutation(0, ("spec", "servers", 1, "tls", "verifyCertificateSpki", 0), "é")
    snapshot = await team.change(mutation.documents())
    (listener,) = (each for each in snapshot.listeners if each.port == 443)
    first, second = (each for each in listener.chains if each.match.server_names in {("a.test",), ("files.a.test",)})
    invalid = attrs.evolve(first, tls=attrs.evolve(first.tls, certificate_hashes=("short",)))
    snapshot = attrs.evolve(snapshot, listeners=(attrs.evolve(listener, chains=(invalid, second)),))
    repaired = await team.repaired_bootstrap(snapshot, tmp_path)
    assert EnvoyJudge(repaired, tmp_path).rejections() == {}
    chains = [each for listener in repaired["static_resources"]["listeners"] for each in listener["filter_chains"]]
    assert [each["filter_chain_match"]["server_names"] for each in chains if "'denied'" in str(each)] == [["a.test"]]
