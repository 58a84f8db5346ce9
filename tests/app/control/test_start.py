"""The parts of a control plane get all that they use when they are created."""

import ast
import inspect
from pathlib import Path

import attrs
import pytest

import meshd.app.control
from meshd.app.control.api import ServedApi
from meshd.app.control.ca import Ca
from meshd.app.control.explain import Explainer
from meshd.app.control.kubernetes.remotes import RemoteClusters
from meshd.app.control.proxies import ProxyRegistry
from meshd.app.control.state import OpenState
from meshd.app.control.watchers import Watchers
from meshd.control.api.context import ApiContext
from meshd.control.api.orders import CertificateOrders
from meshd.control.api.proxy.handlers import ProxyApi
from meshd.control.api.server import ControlApi
from meshd.control.ca.signing.rotation import RootRotation
from meshd.control.graph.api import ServiceGraphApi
from meshd.control.graph.calls import RecordedCallsApi
from meshd.control.guards.watch import ChangeGuards
from meshd.control.health.api import HealthApi
from meshd.control.health.checker import Health
from meshd.control.peers.exchange import PeerExchange
from meshd.control.peers.table import Peers
from meshd.control.quotas.api import QuotaUsageApi
from meshd.control.registry.proxies import NodeLimits, Nodes
from meshd.control.sources.sidecars.claim_files import ClaimFiles
from meshd.control.sources.tombstone_file import ServiceMemory
from meshd.control.staleness.gate import StaleGate
from meshd.control.store.api import ChangeApi
from meshd.control.store.apply import ChangeDependencies
from meshd.control.store.history import VersionHistory
from tests.support.features import sources_of

PACKAGE = Path(meshd.app.control.__file__).parent
PARTS = (
    *(OpenState, Ca, ProxyRegistry, Watchers, ServedApi, Explainer, RemoteClusters),
    *(ApiContext, CertificateOrders, ControlApi, ProxyApi, ChangeApi, QuotaUsageApi),
    *(ServiceGraphApi, RecordedCallsApi, HealthApi, Health, StaleGate, RootRotation, Peers, PeerExchange),
    *(Nodes, ClaimFiles, ServiceMemory, VersionHistory, ChangeDependencies, ChangeGuards),
)
# These objects are data of the module that changes them.
VALUES = {"explain.py": "config", "kubernetes/secret_access.py": "review", "backup/archive.py": "member"}
# Each of these objects belongs to the code that completes it.
OWNED = {
    "acme.py": {"self.certificates.publish"},
    "stores.py": {"history.authors"},
    # The CA is read through this client, before the control plane has a port, and with that a name.
    "kubernetes/state.py": {"self.client.holder", "self.client.running"},
}


@pytest.mark.parametrize("part", PARTS)
def test_a_part_has_defaults_only_for_limits(part):
    parameters = inspect.signature(part).parameters.values()
    defaults = [each for each in parameters if each.default is not each.empty]
    assert [each.name for each in defaults if not isinstance(each.default, float | NodeLimits)] == []


@pytest.mark.parametrize("part", [OpenState, Ca, ProxyRegistry, Watchers, ApiContext])
def test_a_group_of_parts_is_frozen(part):
    with pytest.raises(attrs.exceptions.FrozenInstanceError):
        setattr(object.__new__(part), attrs.fields(part)[0].name, None)


@pytest.mark.parametrize("path", sources_of("app/control"), ids=lambda path: path.name)
def test_no_module_assigns_to_another_part(path):
    name = path.as_posix().removeprefix(f"{PACKAGE}/")
    assigned = {
        ast.unparse(node)
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Attribute)
        and isinstance(node.ctx, ast.Store)
        and ast.unparse(node.value) not in ("self", VALUES.get(name))
    }
    assert assigned == OWNED.get(name, set()), "pass the object to the constructor, or use Subscribers"
