"""Many or large resources: with twice as many of any kind, no line of meshd runs four times as often."""

from __future__ import annotations

import re
from datetime import UTC, datetime

import attrs
import pytest

from meshd.analysis.analyzers.groups import document_order
from meshd.analysis.analyzers.incremental import IncrementalAnalysis
from meshd.certs.tls import served
from meshd.config.documents.source import read_entries
from meshd.config.extensions.registry import KINDS
from meshd.config.kinds.fields import Map
from meshd.config.kinds.kubernetes import Secret
from meshd.config.kinds.registry import FOREIGN_KINDS
from meshd.config.model.secrets import find_secret
from meshd.config.yaml.loader import Loader
from meshd.protocol.messages.proxy import MAX_SECRET_SIZE
from tests.support.builders.documents import documents
from tests.support.builders.large_mesh import SCOPES
from tests.support.builders.many import CASES
from tests.support.counting import counting_lines
from tests.support.features import needs_all_features
from tests.support.mesh.engine import RunningProxy
from tests.support.mesh.start import start

COUNT = 24


async def lines_of_a_start(nursery, name, count):
    """From the files to a proxy, and to its Envoy."""
    case = CASES[name]
    text = "".join(case.texts(count, 9000))
    scope = attrs.evolve(SCOPES[case.gateway], namespace="istio-system" if case.gateway else "default")
    proxy = await RunningProxy.start(nursery)
    with counting_lines() as lines:
        ((snapshot, translator),) = start(read_entries(Loader(), text, "mesh.yaml"), {scope: proxy})
    assert not (translator.isolation.errors and name.startswith("certificates-")), "Envoy supports these kinds"
    assert snapshot.listeners
    return lines


@needs_all_features
def test_each_kind_with_an_effect_has_a_mesh():
    kinds = {each.name for each in (*KINDS, *(each for each in FOREIGN_KINDS if each.effect))}
    repeated = {kind for case in CASES.values() for kind in re.findall(r"kind: (\w+), metadata", case.each)}
    # The handlers and their descriptions need other servers, and a gateway has only one class.
    assert kinds - repeated == {"redisquota", "fluentd", "adapter", "template", "IngressClass"}


@pytest.mark.long
@pytest.mark.parametrize("name", CASES)
async def test_a_start_grows_with_the_resources(nursery, monkeypatch, name):
    monkeypatch.setattr("meshd.envoy.routes.servers.MAX_LISTED_SERVERS", 1)
    few, many = [await lines_of_a_start(nursery, name, count) for count in (COUNT, 2 * COUNT)]
    faster = [
        f"{file}:{line}" for (file, line), count in many.items() if count > max(3 * few[file, line], 1.5 * COUNT**2)
    ]
    assert not faster, "\n".join(faster)


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name, case in CASES.items() if "$secret" in case.each])
@pytest.mark.sample(1)
def test_the_analysis_of_a_renewal_examines_one_certificate(monkeypatch, name):
    case, now, chains, examine = CASES[name], datetime.now(UTC), set(), served._chain_problems
    monkeypatch.setattr(served, "_chain_problems", lambda chain, each: chains.add(each.chain) or examine(chain, each))
    first = {each.key: each for each in documents("".join(case.texts(3, 9000)))}
    renewed = first | {each.key: each for each in documents(case.text(0, 2)) if each.kind == "Secret"}
    analysis = IncrementalAnalysis()
    for version, count in ((first, 3), (renewed, 1)):
        chains.clear()
        analysis.update(sorted(version.values(), key=document_order), now)
        assert len(chains) == count


def test_a_secret_that_is_too_large_is_empty_and_stops_no_other():
    def found(size):
        secret = Secret(stringData=Map({"cert": "C", "key": "K", "cacert": "R", "crl": "L" * size}))
        response = find_secret({("default", "web"): secret}, SCOPES[1], "kubernetes://web")
        return response.certificate, response.ca, len(response.crl)

    assert found(MAX_SECRET_SIZE) == ("C", "R", MAX_SECRET_SIZE)
    assert found(MAX_SECRET_SIZE + 1) == ("", "", 0), "without its list, the authority would accept revoked clients"
