"""A control plane without a CA learns from etcd that a mesh exists."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import attrs
import pytest

from meshd.app.control.health import open_etcd_roster
from meshd.app.control.lost_ca import check_no_mesh
from meshd.app.control.settings import CaFiles, ControlSettings
from meshd.app.control.stores import find_etcd
from meshd.app.process.runtime import open_dependencies
from meshd.control.peers.table import Peer
from meshd.errors import ConfigError
from tests.support.servers.etcd import etcd, needs_etcd

pytestmark = [pytest.mark.slow, needs_etcd]


async def test_the_record_of_a_stopped_control_plane_prevents_a_new_ca(tmp_path, caplog):
    with etcd(tmp_path) as server:
        alone = ControlSettings(store=Path(f"etcd://127.0.0.1:{server.port}"))
        shared = attrs.evolve(alone, state_key=tmp_path / "key")
        async with open_dependencies() as deps:
            same, new = (attrs.evolve(deps, hostname=name) for name in ("mesh-1", "mesh-2"))
            await check_no_mesh(shared, tmp_path, same)
            with closing(open_etcd_roster(find_etcd(f"127.0.0.1:{server.port}", {}), deps)) as roster:
                await roster.renew(Peer("mesh-1:15012", roots=("0123",), stopped=True))
            for settings, machine, restore in (
                (alone, same, "restore this directory"),
                (shared, new, "meshd state load"),
            ):
                with pytest.raises(ConfigError, match=f"mesh-1:15012 .*{restore}.*--abandon-root 0123"):
                    await check_no_mesh(settings, tmp_path, machine)
                await check_no_mesh(attrs.evolve(settings, abandon_root="0123"), tmp_path, machine)
                await check_no_mesh(attrs.evolve(settings, ca=CaFiles.inside(tmp_path)), tmp_path, machine)
            await check_no_mesh(alone, tmp_path, new)
    assert "begins a separate mesh with a new CA" in caplog.text
