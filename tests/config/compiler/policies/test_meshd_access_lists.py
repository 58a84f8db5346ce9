"""AccessLists: who is selected, and where a proxy looks at them."""

from __future__ import annotations

import pytest

from meshd.config.compiler.policies.meshd import compile_access_lists
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.snapshot.decoder import decode
from meshd.protocol.snapshot.encoder import encode
from meshd.protocol.snapshot.filters import AccessList, AccessLists
from tests.config.model.documents import documents


def of(*lists: tuple[str, str, str]) -> Mesh:
    head = "---\napiVersion: meshd.dev/v1\nkind: AccessList\nmetadata: {name: %s, namespace: %s}\nspec: {%s}\n"
    return Mesh.of(documents("".join(head % each for each in lists)))


def compiled(*lists: tuple[str, str, str]) -> AccessLists | None:
    return compile_access_lists(of(*lists).access_lists, "default", (("app", "web"),), "istio-system")


def test_a_list_says_what_was_written() -> None:
    found = compiled(
        ("b", "default", "entries: [10.0.0.1]"),
        ("a", "default", "action: ALLOW, by: source.ip, file: a.txt, url: 'https://a/b', refresh: 5s"),
    )
    assert found == AccessLists(
        (
            AccessList("AccessList default/a", True, "source.ip", (), "a.txt", "https://a/b", 5.0, False),
            AccessList("AccessList default/b", False, "remote.ip", ("10.0.0.1",), fail_open=True),
        )
    )


@pytest.mark.parametrize(
    ("namespace", "labels", "holds"),
    [
        ("default", "", True),
        ("default", "app: web", True),
        ("default", "app: other", False),
        ("other", "", False),
        ("istio-system", "app: web", True),
    ],
)
def test_whose_it_is(namespace: str, labels: str, holds: bool) -> None:
    selector = f", selector: {{matchLabels: {{{labels}}}}}" if labels else ""
    assert (compiled(("a", namespace, f"entries: [10.0.0.1]{selector}")) is not None) is holds


def test_it_stands_before_requests_and_bytes_and_travels() -> None:
    mesh = of(("a", "default", "entries: [10.0.0.1]"))
    snapshot = compile_snapshot(mesh, ProxyAttributes(name="web", labels=(("app", "web"),), app_ports=(9080,)))
    inbound = next(each for each in snapshot.listeners if each.name == "virtualInbound")
    for chain in (each for each in inbound.every_chain if each.name != "virtualInbound-blackhole"):
        filters = chain.http.filters if chain.http is not None else chain.filters
        assert any(isinstance(each, AccessLists) for each in filters), chain.name
    encoded = encode(snapshot)
    assert decode(encoded.manifest, encoded.parts.__getitem__) == snapshot
