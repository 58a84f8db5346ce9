"""The control plane writes only the packs that change, and they are the same as new ones."""

from __future__ import annotations

import random

import attrs
import pytest

from meshd.protocol.snapshot import addresses
from meshd.protocol.snapshot.encoder import EncodeMemo, SnapshotHalf
from meshd.protocol.snapshot.packer import Packer
from tests.support.builders.packed import HTTP, PARTS, Sender, mesh_text, route, service

pytestmark = pytest.mark.slow


def test_any_series_of_changes_gives_the_packs_of_a_new_control_plane() -> None:
    rng, sender = random.Random(1), Sender()
    others = {
        "web": service("web", "10.96.0.1", HTTP, "10.0.0.2"),
        "web route": route("web", "host: web", ", fault: {abort: {httpStatus: 500, percentage: {value: 1}}}"),
        "db": service("db", "None", HTTP, "10.0.0.9", "10.0.0.10"),
    }
    for _ in range(8):
        text = "".join(rng.choice((part, part, others.get(name, ""))) for name, part in PARTS.items())
        namespace = rng.choice(("default", "other"))
        assert sender.send(text, namespace) == Sender().send(text, namespace)


def test_new_services_give_the_packs_of_a_new_control_plane(monkeypatch) -> None:
    # With few virtual addresses, some hosts displace others.
    monkeypatch.setattr(addresses, "SLOTS", 12)
    rng, sender, text = random.Random(1), Sender(), PARTS["web"]
    for number in rng.sample(range(30), 14):
        name = f"{rng.choice(('web', 'we', 'db'))}{number}"
        text += service(name, rng.choice(("''", "''", f"10.96.1.{number}")), HTTP, f"10.0.1.{number}")
        assert sender.send(text, "default") == Sender().send(text, "default")


def test_a_moved_endpoint_replaces_the_pack_of_its_service_and_those_of_two_addresses() -> None:
    sender = Sender()
    sender.send(mesh_text())
    before = sender.packed
    sender.send(mesh_text(web=service("web", "10.96.0.1", HTTP, "10.0.0.1", "10.0.0.99")))
    assert 1 <= sum(old is not new for old, new in zip(before.places, sender.packed.places, strict=True)) <= 3
    assert any(b"10.0.0.99" in pack.read() for pack in sender.packed.since(before))


def test_namespaces_share_most_packs() -> None:
    sender = Sender()
    sender.send(mesh_text(), "one")
    first = sender.packed
    sender.send(mesh_text(), "two")
    assert all(old is new for old, new in zip(first.places, sender.packed.places, strict=True))


def test_a_small_mesh_has_no_packs() -> None:
    sender = Sender()
    sender.send(mesh_text())
    half = SnapshotHalf(attrs.evolve(sender.packed.whole))
    assert Packer(EncodeMemo()).pack(half) is half
