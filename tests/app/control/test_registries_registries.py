"""``--registry URL``: which there are, and that none is asked twice."""

from __future__ import annotations

import time
from pathlib import Path
from random import Random

import pytest

from meshd.app.control.registries import parse, sources_of
from meshd.app.control.settings import ControlSettings, RegistryAt
from meshd.app.process.runtime import ProcessDependencies
from meshd.errors import ConfigError, StartError
from meshd.net.memory import MemoryNetwork
from meshd.net.timers import Timers
from tests.app.control.kubernetes.test_tokens import CONFIG

WORLD = ProcessDependencies(MemoryNetwork(), Timers(), Random(1), time.time)


def cluster(directory: Path, name: str) -> str:
    path = directory / name
    config = CONFIG.replace("10.0.0.1", name).replace(", certificate-authority: ca.pem", "")
    path.write_text(config.replace("tokenFile: /run/token", "token: t"))
    return f"kubernetes://{path}"


def test_a_registry_is_a_url() -> None:
    assert parse("kubernetes://") == RegistryAt("kubernetes")
    assert str(parse("kubernetes:///etc/kubeconfig")) == "kubernetes:///etc/kubeconfig"
    for text in ("kubernetes", "eureka://host", "/etc/kubeconfig", ""):
        with pytest.raises(ConfigError, match=r"is not a registry: expected a URL that begins with .*kubernetes://"):
            parse(text)


def test_every_cluster_is_one_source(tmp_path: Path) -> None:
    first, second = cluster(tmp_path, "first"), cluster(tmp_path, "second")
    registries = tuple(map(parse, (first, second, first)))
    settings = ControlSettings(store=tmp_path, registries=registries)
    assert [source.name for source in sources_of(settings, WORLD)] == [first, second]
    store = Path(first.replace("//", "/", 1))
    assert [source.name for source in sources_of(ControlSettings(store=store, registries=registries), WORLD)] == [
        second
    ], "the store has its services already"


def test_one_that_cannot_be_asked_is_named(tmp_path: Path) -> None:
    at = parse(f"kubernetes://{tmp_path}/none")
    with pytest.raises(StartError, match=r"--registry kubernetes://.*/none: .* cannot be read: No such file"):
        sources_of(ControlSettings(store=tmp_path, registries=(at,)), WORLD)
