"""Several control planes with one etcd see the same documents and the same past."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing, nullcontext, suppress
from pathlib import Path
from random import Random
from typing import Any

import pytest
import trio

from meshd.app.control.store_url import EtcdSettings, services_of
from meshd.app.process.runtime import open_dependencies
from meshd.certs.tls.clients import client_context
from meshd.config.documents.source import SourceLost, SourceSet
from meshd.config.documents.version import object_digests
from meshd.control.store.changes import AnnouncedChange, Change, ConfigurationHistory
from meshd.control.store.etcd import EtcdStore, pack_head, unpack_head
from meshd.control.store.plan import ABSENT_DIGEST, ConcurrentChange, NotWritable, digest_of
from meshd.errors import ConfigError
from meshd.net.address import Address
from meshd.net.clients.etcd import EtcdClient, Item
from meshd.net.clients.service import ServiceError
from tests.support.fakes.etcd import FakeClient, FakeEtcd
from tests.support.servers.etcd import Etcd, needs_etcd
from tests.support.system.programs import eventually

SERVICE = b"apiVersion: v1\nkind: Service\nmetadata: {name: web}\nspec: {ports: [{name: http, port: 80}]}\n"
OTHER = SERVICE.replace(b"80", b"81")


class StoreReader:
    """What a control plane does with its store."""

    def __init__(self, store: EtcdStore) -> None:
        self.store = store
        self.sets: list[SourceSet] = []
        self.failure: ServiceError | ConfigError | None = None

    async def run(self) -> None:
        """As the supervisor: one that fails is run again."""
        while True:
            try:
                await self.store.run(self._publish)
            except* (ServiceError, ConfigError, SourceLost) as group:
                leaf: BaseException = group
                while isinstance(leaf, BaseExceptionGroup):
                    leaf = leaf.exceptions[0]
                assert isinstance(leaf, ServiceError | ConfigError | SourceLost)
                self.failure = leaf
            await trio.sleep(0.1)

    def _publish(self, found: SourceSet) -> None:
        self.failure = None
        self.sets.append(found)
        documents = [entry.document for entry in found.entries if entry.document is not None]
        self.store.record(object_digests(documents), self.store.content.digests, 0.0)

    @property
    def names(self) -> list[str]:
        return [entry.file for entry in self.sets[-1].entries] if self.sets else ["nothing yet"]


@pytest.fixture(params=["fake", pytest.param("real", marks=[pytest.mark.slow, needs_etcd])])
def server(request, tmp_path):
    with Etcd(tmp_path / "etcd") if request.param == "real" else nullcontext(FakeEtcd()) as started:
        yield started


@pytest.fixture
def clock(request):
    return None if request.node.name.endswith("[real]") else trio.testing.MockClock(autojump_threshold=0)


@asynccontextmanager
async def planes(
    *servers: Etcd, count: int = 2, mark: Path | None = None, **access: Any
) -> AsyncIterator[list[StoreReader]]:
    is_fake = isinstance(servers[0], FakeEtcd)
    at = EtcdSettings(tuple(Address("127.0.0.1", server.port) for server in servers if not is_fake), **access)
    async with open_dependencies() as context, AsyncExitStack() as clients, trio.open_nursery() as nursery:
        outside = client_context(context)

        def connect() -> EtcdClient:
            if is_fake:
                return FakeClient(servers[0])
            # After a timeout the store takes a new client. A write that still uses the old one leaves an idle connection.
            return clients.enter_context(closing(EtcdClient(services_of(at), at.login, outside)))

        found = [StoreReader(EtcdStore(connect, at.prefix, context.wall_clock, mark=mark)) for _ in range(count)]
        for reader in found:
            nursery.start_soon(reader.run)
        yield found
        nursery.cancel_scope.cancel()


def test_the_head_is_what_it_was() -> None:
    change = Change("3f2a", 1.0, "anna", "apply", ("a",), (("created", "Service default/web"),), 1, {"a": ("", "b")})
    past = ConfigurationHistory({"x": "y"}, {"a": "b"}, (change,), "1")
    assert unpack_head(pack_head(past)) == past
    for nonsense in (b"", b"nonsense", pack_head(past)[:-5]):
        with pytest.raises(ConfigError, match="cannot be read"):
            unpack_head(nonsense)


async def test_what_one_changes_all_have(clock, server):
    async with planes(server) as (one, other):
        await eventually(lambda: one.names == other.names == [])
        one.store.announce(AnnouncedChange("anna", "apply", {"web": digest_of(SERVICE)}))
        await one.store.replace({"web": SERVICE}, {"web": ABSENT_DIGEST})
        await eventually(lambda: one.names == other.names == ["web"])
        assert one.store.recorded.version == other.store.recorded.version
        newest = other.store.recorded.changes[0]
        assert (newest.by, newest.objects) == ("anna", (("created", "Service default/web"),))
        # Whoever decided by an older form hears so, and nothing is lost.
        await other.store.replace({"web": OTHER}, {"web": digest_of(SERVICE)})
        await eventually(lambda: one.store.read_text("web") == OTHER)
        with pytest.raises(ConcurrentChange):
            await one.store.replace({"web": SERVICE}, {"web": digest_of(SERVICE)})
        assert other.store.text(digest_of(SERVICE)) == SERVICE
        await one.store.replace({"new": SERVICE}, {})
        await other.store.catch_up()
        assert other.names == ["new", "web"]
        await other.store.replace({"new": None}, {})
        await one.store.catch_up()
        assert one.names == ["web"]
        # Another that starts now knows all of it, the past too.
        async with planes(server, count=1) as (third,):
            await eventually(lambda: third.names == ["web"])
            assert third.store.shared == one.store.shared
            assert third.store.text(digest_of(SERVICE)) == SERVICE


async def test_of_two_at_once_one_wins_and_the_other_is_told(clock, server):
    async with planes(server) as both:
        await eventually(lambda: all(reader.names == [] for reader in both))
        reported = []

        async def change(reader: StoreReader, name: str) -> None:
            text = SERVICE.replace(b"web", name.encode())
            try:
                await reader.store.replace({name: text}, {name: ABSENT_DIGEST})
            except ConcurrentChange:
                reported.append(name)

        for turn in range(5):
            async with trio.open_nursery() as nursery:
                for index, reader in enumerate(both):
                    nursery.start_soon(change, reader, f"s{turn}{index}")
            await eventually(lambda: both[0].store.shared == both[1].store.shared)
        assert len(both[0].store.content.digests) == 10 - len(reported)
        assert reported
        for reader in both:
            await eventually(lambda reader=reader: len(reader.names) == 10 - len(reported))  # type: ignore[misc]


@pytest.mark.fast_sample(3)
@pytest.mark.parametrize("seed", range(6))
async def test_exactly_the_confirmed_changes_survive_late_and_lost_responses(clock, monkeypatch, seed):
    rng, confirmed = Random(seed), []

    def delayed(real):
        async def send(client, *arguments):
            await trio.sleep(rng.random() ** 4)
            client.loses_answer = rng.random() < 0.3
            response = await real(client, *arguments)
            await trio.sleep(2 * rng.random() ** 4)
            return response

        return send

    async def change(store, name):
        await trio.sleep(4 * rng.random())
        with suppress(ConcurrentChange):
            await store.replace({name: SERVICE.replace(b"web", name.encode())}, {name: ABSENT_DIGEST})
            confirmed.append(name)

    async with planes(FakeEtcd(), count=3) as readers:
        await eventually(lambda: all(reader.names == [] for reader in readers))
        for method in ("get", "change"):
            monkeypatch.setattr(FakeClient, method, delayed(getattr(FakeClient, method)))
        for turn in range(5):
            async with trio.open_nursery() as nursery:
                for index, reader in enumerate(readers):
                    nursery.start_soon(change, reader.store, f"s{turn}{index}")
            await trio.sleep(30)
            assert len(confirmed) > turn
            for reader in readers:
                in_history = [name for each in reader.store.shared.changes for name in each.texts]
                assert reader.names == sorted(confirmed) == sorted(in_history)


async def test_the_cleanup_spares_a_text_that_another_change_uses_again(clock, monkeypatch):
    etcd, real = FakeEtcd(), FakeClient.change
    texts = {name: SERVICE.replace(b"web", name.encode()) for name in "ab"}
    commented = {name: text + b"# a comment\n" for name, text in texts.items()}
    async with planes(etcd) as (one, other):
        await eventually(lambda: one.names == other.names == [])
        await one.store.replace(texts, {})
        await one.store.catch_up()
        await one.store.replace(commented, {})
        await one.store.catch_up()

        async def change(client, compares, puts, deletes=()):
            if deletes:
                monkeypatch.setattr(FakeClient, "change", real)
                await other.store.catch_up()
                await other.store.replace(commented, {})
                await one.store.catch_up()
            return await real(client, compares, puts, deletes)

        monkeypatch.setattr(FakeClient, "change", change)
        await one.store.replace(texts, {})
        assert {*commented.values()} <= {each.value for each in etcd.items.values()}


@needs_etcd
@pytest.mark.slow
async def test_a_server_that_goes_and_comes_takes_nothing_away(tmp_path: Path) -> None:
    with Etcd(tmp_path) as server:
        async with planes(server) as (one, other):
            await eventually(lambda: one.names == other.names == [])
            await one.store.replace({"web": SERVICE}, {"web": ABSENT_DIGEST})
            await eventually(lambda: other.names == ["web"])
            server.kill()
            await eventually(lambda: one.failure is not None)
            with pytest.raises(NotWritable, match="etcd"):
                await one.store.replace({"web": OTHER}, {"web": digest_of(SERVICE)})
            assert one.names == ["web"]
            server.start()
            # What was compacted meanwhile does not matter.
            revision = server.ask("kv/range", {"key": "YQ=="})["header"]["revision"]
            server.ask("kv/compaction", {"revision": revision})
            await eventually(lambda: one.failure is None and one.store.refreshing is False)
            await one.store.replace({"web": OTHER}, {"web": digest_of(SERVICE)})
            await eventually(lambda: other.store.read_text("web") == OTHER)
            # An emptied store is a mishap, and no configuration.
            server.ask("kv/deleterange", {"key": "AA==", "range_end": "AA=="})
            await eventually(lambda: isinstance(one.failure, SourceLost))
            assert "the configuration is missing" in str(one.failure)
            assert one.names == ["web"]


async def test_a_large_change_is_one(clock, server):
    count = 101 if isinstance(server, FakeEtcd) else 1000
    async with planes(server) as (one, other):
        await eventually(lambda: one.names == other.names == [])
        texts = {f"s{number}": SERVICE.replace(b"web", b"s%d" % number) for number in range(count)}
        await one.store.replace(dict(texts), dict.fromkeys(texts, ABSENT_DIGEST))
        await eventually(lambda: len(other.names) == count)
        # A store that connects again publishes again.
        assert {len(found.entries) for found in other.sets} == {0, count}
        await other.store.replace(dict.fromkeys(texts), {name: digest_of(text) for name, text in texts.items()})
        await eventually(lambda: one.names == [])
        assert one.store.text(digest_of(texts["s7"])) == texts["s7"]
        with pytest.raises(NotWritable, match="the limit of etcd"):
            await one.store.replace({"big": b"#" * 2_000_000}, {"big": ABSENT_DIGEST})


@needs_etcd
@pytest.mark.slow
async def test_a_password_is_shown_and_tokens_are_renewed(tmp_path: Path) -> None:
    with Etcd(tmp_path, "--auth-token-ttl", "1") as server:
        server.add_user("root", "pass")
        server.ask("auth/enable", {})
        async with planes(server, count=1, login=("root", "pass")) as (one,):
            await eventually(lambda: one.names == [])
            # The token is worth nothing by then.
            await trio.sleep(3)
            await one.store.replace({"web": SERVICE}, {"web": ABSENT_DIGEST})
            await eventually(lambda: one.names == ["web"])
        async with planes(server, count=1, login=("root", "wrong")) as (one,):
            await eventually(lambda: one.failure)
            assert "authentication failed" in str(one.failure)


@needs_etcd
@pytest.mark.slow
async def test_another_server_is_asked_when_one_is_silent(tmp_path: Path) -> None:
    with Etcd(tmp_path / "one") as server:
        gone = Etcd(tmp_path / "gone")
        async with planes(gone, server, count=1) as (one,):
            await eventually(lambda: one.names == [])
            await one.store.replace({"web": SERVICE}, {"web": ABSENT_DIGEST})
            await eventually(lambda: one.names == ["web"])


@needs_etcd
@pytest.mark.slow
async def test_over_tls_both_prove_who_they_are(tmp_path: Path) -> None:
    certificate, key = tmp_path / "web.crt", tmp_path / "web.key"
    subject = ("-subj", "/CN=etcd", "-addext", "subjectAltName=IP:127.0.0.1")
    options = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2")
    command = ("openssl", "req", "-x509", *options, *subject, "-keyout", str(key), "-out", str(certificate))
    await trio.run_process(command, capture_stderr=True)
    flags = ("--cert-file", certificate, "--key-file", key, "--trusted-ca-file", certificate, "--client-cert-auth")
    with Etcd(tmp_path, *map(str, flags), scheme="https") as server:
        access = {"authority": certificate, "certificate": certificate, "key": key}
        async with planes(server, count=1, **access) as (one,):
            await eventually(lambda: one.names == [])
            await one.store.replace({"web": SERVICE}, {"web": ABSENT_DIGEST})
            await eventually(lambda: one.names == ["web"])
        async with planes(server, count=1, authority=certificate) as (one,):
            await eventually(lambda: one.failure)


async def test_a_lost_configuration_is_not_an_empty_one(clock, server, tmp_path):
    mark = tmp_path / "mark"
    async with planes(server, count=1, mark=mark) as (one,):
        await eventually(lambda: one.names == [])
        assert not mark.exists(), "there was no configuration yet"
        await one.store.replace({"web": SERVICE}, {"web": ABSENT_DIGEST})
        await one.store._client.change((), {}, [f"{one.store.prefix}head"])
        await eventually(lambda: "the configuration is missing" in str(one.failure))
    async with planes(server, count=1, mark=mark) as (again,):
        await eventually(lambda: again.failure)
        assert "meshd accept-loss etcd" in str(again.failure)
        assert again.sets == [], "the proxies keep their policies"
        # Another control plane restores the configuration.
        async with planes(server, count=1) as (other,):
            await eventually(lambda: other.names == [])
            await other.store.replace({"web": SERVICE}, {"web": ABSENT_DIGEST})
        await eventually(lambda: again.names == ["web"])


async def test_an_accepted_loss_empties_the_configuration_of_all(clock, tmp_path):
    async with planes(server := FakeEtcd(), mark=tmp_path / "mark") as (one, other):
        await one.store.catch_up()
        assert not await one.store.accept_loss()
        await one.store.replace({"web": SERVICE}, {})
        await other.store.catch_up()
        assert not await one.store.accept_loss()
        server.set_back((1, {}))
        await eventually(lambda: other.failure)
        assert other.names == ["web"]
        assert await one.store.accept_loss()
        await eventually(lambda: one.names == other.names == [])


async def test_an_unreadable_mark_is_not_a_missing_one(clock, tmp_path):
    async with planes(FakeEtcd(), count=1, mark=tmp_path) as (one,):
        await eventually(lambda: one.failure)
        assert one.sets == []


async def test_a_restored_head_with_the_same_revision_is_read(clock):
    async with planes(server := FakeEtcd(), count=1) as (one,):
        await one.store.catch_up()
        await one.store.replace({"web": SERVICE}, {})
        key = f"{one.store.prefix}head"
        older = server.items[key].value
        await one.store.replace({"web": None}, {})
        server.items[key] = Item(older, server.items[key].revision)
        await one.store.catch_up()
        assert one.names == ["web"]


async def test_a_change_whose_response_is_lost_succeeds(clock):
    async with planes(FakeEtcd(), count=1) as (one,):
        await one.store.catch_up()
        await one.store.replace({"web": SERVICE}, {})
        one.store._client.loses_answer = True
        await one.store.replace({"web": None}, {})
        await eventually(lambda: one.store.read_text("web") is None)


@pytest.mark.parametrize("text", [None, OTHER])
async def test_a_missing_or_forged_text_is_an_error(clock, text):
    server = FakeEtcd()
    async with planes(server, count=1) as (one,):
        await one.store.catch_up()
        await one.store.replace({"web": SERVICE}, {})
    with pytest.raises(NotWritable):
        await one.store.replace({"web": OTHER}, {})
    server.put(f"{one.store.prefix}texts/{digest_of(SERVICE)}", text)
    async with planes(server, count=1) as (again,):
        await again.store.catch_up()
        assert (again.names, len(again.sets[-1].findings)) == ([], 1)


async def test_only_texts_that_nobody_needs_are_deleted(clock, monkeypatch):
    monkeypatch.setattr("meshd.control.store.etcd.MAX_HISTORY_SIZE", 0)
    server, texts = FakeEtcd(), [SERVICE.replace(b"80", b"%d" % port) for port in range(1, 6)]
    async with planes(server, count=1) as (one,):
        await one.store.catch_up()
        keys = [f"{one.store.prefix}texts/{digest_of(text)}" for text in texts]
        for text in texts:
            await one.store.replace({"web": text}, {})
            # Another control plane writes the first text again, for its next change.
            if keys[0] in server.items:
                server.items[keys[0]] = Item(texts[0], 1000)
    assert [key in server.items for key in (keys[0], keys[1], keys[-1])] == [True, False, True]


async def test_a_backup_waits_for_a_slow_read(clock, monkeypatch):
    get = FakeClient.get

    async def get_slowly(client, key):
        found = await get(client, key)
        await trio.sleep(1 if "texts/" in key else 0)
        return found

    monkeypatch.setattr(FakeClient, "get", get_slowly)
    async with planes(FakeEtcd()) as (one, other):
        await one.store.catch_up()
        await one.store.replace({"web": SERVICE, "invalid": b"kind: Service"}, {})
        await other.store.catch_up()
        assert "web" in other.names
        await other.store.replace({"web": None}, {})
        assert other.store.shared.changes[0].objects == (("deleted", "Service default/web"),)


async def test_a_slow_read_does_not_undo_a_change(clock, monkeypatch, tmp_path):
    async def get_and_change(client, key):
        monkeypatch.undo()
        found = await client.get(key)
        await one.store.replace({"web": SERVICE}, {})
        return found

    async with planes(FakeEtcd(), count=1) as (one,):
        await trio.sleep(1)
        monkeypatch.setattr(FakeClient, "get", get_and_change)
        await one.store._read_head(one.store._client)
        assert one.store.read_text("web") == SERVICE
        await trio.sleep(0.5)
        assert one.names == ["web"]
        await one.store.replace({"web": None}, {})
        await one.store.catch_up()
        assert one.names == []
        one.store.refresh()
        assert one.store.refreshing


async def test_a_change_needs_a_head_of_limited_size(clock, monkeypatch):
    async with planes(server := FakeEtcd(), count=1) as (one,):
        await one.store.catch_up()
        with pytest.raises(ConcurrentChange):
            await one.store._confirm(FakeClient(server), ConfigurationHistory({"x": "y"}), "")
        monkeypatch.setattr("meshd.control.store.etcd.MAX_VALUE_SIZE", 1)
        with pytest.raises(NotWritable, match="the limit of etcd"):
            await one.store.replace({"web": None}, {})


async def test_a_loss_is_known_from_an_empty_mark_or_from_memory(clock, tmp_path):
    (tmp_path / "mark").touch()
    async with planes(FakeEtcd(), count=1, mark=tmp_path / "mark") as (restarted,):
        assert await restarted.store.accept_loss()
    async with planes(server := FakeEtcd(), count=1) as (running,):
        await running.store.catch_up()
        await running.store.replace({"web": SERVICE}, {})
        await running.store.catch_up()
        server.set_back((1, {}))
        assert await running.store.accept_loss()


def store_in(etcd):
    """A store without a watch, which reads only when the test says so."""
    store = EtcdStore(lambda: FakeClient(etcd), "a/", float)
    store._client = store.connect()
    return store


async def test_a_missing_text_is_uncertain_until_it_returns_and_a_missing_head_is_a_loss(clock):
    await store_in(etcd := FakeEtcd()).replace({"web": SERVICE}, {})
    store, key = store_in(etcd), f"a/texts/{digest_of(SERVICE)}"
    for text in (None, SERVICE):
        await (store._client.change([], {key: text}) if text else store._client.change([], {}, [key]))
        await store._read_head(store._client)
        assert bool(store.read().stale) == store.read().is_uncertain("web") == (text is None)
    etcd.set_back((1, {}))
    with pytest.raises(SourceLost):
        await store._read_head(store._client)


@pytest.mark.parametrize("is_lost", [False, True])
async def test_a_change_that_another_one_follows_before_its_response_has_succeeded(clock, monkeypatch, is_lost):
    etcd, change = FakeEtcd(), FakeClient.change
    store, other = store_in(etcd), store_in(etcd)

    async def overtaken(client, conditions, values):
        revision = await change(client, conditions, values)
        if revision is not None and store._head_key in values:
            monkeypatch.undo()
            await other._read_head(client)
            await other.replace({"db": SERVICE.replace(b"web", b"db")}, {})
            await store._read_head(client)
            if is_lost:
                raise ServiceError("etcd", "does not respond")
        return revision

    monkeypatch.setattr(FakeClient, "change", overtaken)
    await store.replace({"web": SERVICE}, {})
    assert store.shared.digests.keys() == {"web", "db"}
    # A change of comments has no entry in the history.
    await store._confirm(store._client, store.shared, store.shared.version)


async def test_a_new_route_is_refused_while_a_text_is_missing(clock):
    route = b"{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: a}, spec: {rules: [{host: a.test}]}}"
    await store_in(etcd := FakeEtcd()).replace({"lost": SERVICE, "running": route}, {})
    store = store_in(etcd)
    await store._client.change([], {}, [f"a/texts/{digest_of(SERVICE)}"])
    await store._read_head(store._client)
    new = {"new": route.replace(b"name: a", b"name: b")}
    with pytest.raises(NotWritable, match=r"Ingress default/b: .* because lost is unreadable"):
        await store.replace(new, {})
    await store.replace({**new, "lost": OTHER}, {})
