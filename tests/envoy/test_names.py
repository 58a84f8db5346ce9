"""The names of workloads in Envoy's statistics."""

from meshd.app.envoy.translation import SnapshotTranslator
from meshd.envoy import resources
from meshd.envoy.context import EnvoyLimits, EnvoySockets
from meshd.protocol.snapshot.cluster import Cluster, Discovery, Endpoint, EndpointGroup, Peer
from meshd.protocol.snapshot.root import Snapshot


def group(cluster, workload):
    return EndpointGroup(cluster, (Endpoint("10.0.0.1", 80, peer=Peer(workload)),))


def test_removed_workloads_are_forgotten_but_not_at_once(monkeypatch):
    monkeypatch.setattr(resources, "NAMES_PER_SWEEP", 3)
    translator = SnapshotTranslator(EnvoySockets("/sockets"), EnvoyLimits(), "")
    clusters, stable = (Cluster("a", Discovery.ENDPOINTS), Cluster("b", Discovery.ENDPOINTS)), group("a", "0")
    for number in range(1, 20):
        translator.translate(Snapshot(clusters=clusters, endpoints=(stable, group("b", str(number)))), {}, None)
        known = translator.translator.known
        assert all(name == identity.peer.workload for name, identity in known.items())
        assert {"0", str(number - 1), str(number)} <= known.keys()
        assert len(known) <= 8
