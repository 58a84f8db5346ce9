"""Which etcd is meant, and how it is asked."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from meshd.app.control.settings import ControlSettings
from meshd.app.control.store_url import SCHEME, SHARED_ETCD_MARK, find_etcd, is_etcd, services_of
from meshd.app.control.stores import open_store
from meshd.config.documents.source import Source, SourceLost, SourceSet
from meshd.control.sources.kubernetes.details import ClusterDetails
from meshd.errors import ConfigError
from meshd.net.address import Address
from tests.support.fakes.etcd import FakeEtcd
from tests.support.fakes.process import memory_dependencies


def named(url: str) -> str:
    """As it is left when it was a path."""
    assert is_etcd(Path(url))
    return str(Path(url)).removeprefix(SCHEME)


def test_a_url_names_servers_and_what_keys_begin_with() -> None:
    at = find_etcd(named("etcd://127.0.0.1"), {})
    assert (at.servers, at.prefix, at.login) == ((Address("127.0.0.1", 2379),), "meshd/", None)
    at = find_etcd(named("etcd://127.0.0.1:1,[::1]:2/shop/mesh/"), {})
    assert (at.servers, at.prefix) == ((Address("127.0.0.1", 1), Address("::1", 2)), "shop/mesh/")
    assert [service.url for service in services_of(at)] == ["http://127.0.0.1:1/v3/", "http://[::1]:2/v3/"]
    assert not is_etcd(Path("etcd"))


def test_the_rest_is_said_as_etcdctl_has_it(tmp_path: Path) -> None:
    (tmp_path / "ca.pem").write_text("x")
    message = {"ETCDCTL_CACERT": str(tmp_path / "ca.pem"), "ETCDCTL_USER": "meshd:pass:word"}
    at = find_etcd(named("etcd://10.0.0.1:2379"), message)
    assert at.login == ("meshd", "pass:word")
    assert "pass:word" not in repr(at)
    (service,) = services_of(at)
    assert (service.url, service.trust.roots) == ("https://10.0.0.1:2379/v3/", tmp_path / "ca.pem")
    at = find_etcd(named("etcd://127.0.0.1"), {"ETCDCTL_USER": "meshd", "ETCDCTL_PASSWORD": "secret"})
    assert at.login == ("meshd", "secret")


@pytest.mark.parametrize(
    ("url", "environ", "why"),
    [
        ("etcd://", {}, "give a server"),
        ("etcd://127.0.0.1:x", {}, "names no server"),
        ("etcd://10.0.0.1", {}, "is another machine, and the configuration contains secrets"),
        ("etcd://127.0.0.1", {"ETCDCTL_CERT": "x"}, "ETCDCTL_KEY together"),
    ],
)
def test_what_cannot_be_used_is_told(url: str, environ: dict[str, str], why: str) -> None:
    with pytest.raises(ConfigError, match=why):
        find_etcd(named(url), environ)


def test_a_file_that_is_not_there_is_named(tmp_path: Path) -> None:
    missing = str(tmp_path / "none.pem")
    at = find_etcd(named("etcd://127.0.0.1"), {"ETCDCTL_CERT": missing, "ETCDCTL_KEY": missing})
    with pytest.raises(ConfigError, match=r"none\.pem"):
        services_of(at)


POLICY = "{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: deny-all}, spec: {}}"


def source_of(store: Path, state: Path, **settings) -> Source:
    return open_store(
        None, ControlSettings(store=store, **settings), state, memory_dependencies(), ClusterDetails()
    ).source


async def published_names(source: Source) -> list[str]:
    sets: list[SourceSet] = []
    with trio.move_on_after(30):
        await source.run(sets.append)
    return [Path(entry.file).name for entry in sets[-1].entries]


async def test_an_etcd_keeps_only_its_policies_on_the_disk(tmp_path, monkeypatch, autojump_clock):
    secret = "{apiVersion: v1, kind: Secret, metadata: {name: key}, stringData: {key: private}}"
    store = source_of(FakeEtcd().install(monkeypatch), tmp_path)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(store.run, lambda _: None)
        await store.catch_up()
        await store.replace({"policy.yaml": POLICY.encode(), "secret.yaml": secret.encode()}, {})
        await store.catch_up()
        nursery.cancel_scope.cancel()
    saved = [file.read_text() for file in (tmp_path / "last-good").iterdir()]
    assert POLICY in saved
    assert secret not in saved


async def test_a_new_replica_learns_of_the_previous_store(tmp_path, monkeypatch, autojump_clock):
    store, first, second = (tmp_path / name for name in ("mesh", "first", "second"))
    etcd, key = FakeEtcd().install(monkeypatch), tmp_path / "state.key"
    for directory in (store, first, second):
        directory.mkdir()
    (store / "policy.yaml").write_text(POLICY)
    await published_names(source_of(store, first))
    with pytest.raises(SourceLost):
        await published_names(source_of(etcd, first, state_key=key))

    (second / SHARED_ETCD_MARK).parent.mkdir()
    (second / SHARED_ETCD_MARK).write_bytes((first / SHARED_ETCD_MARK).read_bytes())
    with pytest.raises(SourceLost):
        await published_names(source_of(etcd, second, state_key=key))
