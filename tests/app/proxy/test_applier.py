"""A proxy rejects a saved snapshot of another mode, because it would run only a part of its policies."""

from functools import partial

import attrs
import pytest

from meshd.app.proxy.applier import _check_mode
from meshd.app.proxy.sidecar import SidecarRole
from meshd.app.proxy.start import open_proxy
from meshd.app.settings import Logging, SidecarSettings
from meshd.errors import ConfigError
from meshd.net.address import Address
from meshd.protocol.snapshot.envoy import EnvoyPatch, EnvoyPatches
from meshd.protocol.snapshot.root import Snapshot
from tests.support.fakes.process import memory_dependencies

SETTINGS = SidecarSettings(upstream=Address("127.0.0.1", 8080), logging=Logging(access_log="off"))
PATCHES = EnvoyPatches((EnvoyPatch("EnvoyFilter shop/login", "spec.configPatches[0]", "HTTP_FILTER", "INSERT_FIRST"),))


async def test_a_proxy_without_envoy_rejects_patches_for_envoy(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("MESHD_RUNTIME_DIR", str(tmp_path / "run"))
    with open_proxy(SETTINGS, memory_dependencies(), partial(SidecarRole, SETTINGS)) as proxy:
        before = proxy.parts.engine.config
        with pytest.raises(ConfigError, match="runs without --envoy"):
            proxy.parts.applier.apply(attrs.evolve(proxy.source.plain, version="2", envoy=PATCHES))
        assert proxy.parts.engine.config is before


def test_a_proxy_with_envoy_takes_patches_and_rejects_packs():
    with_envoy = attrs.evolve(SETTINGS, envoy="envoy")
    _check_mode(Snapshot(envoy=PATCHES), with_envoy)
    with pytest.raises(ConfigError, match="runs with --envoy"):
        _check_mode(Snapshot(on_demand=(("services", ()),)), with_envoy)
