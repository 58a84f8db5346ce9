"""A change happens completely or not at all: a real control plane against a dictionary of resources.

Commands alternate with restarts and with edits by hand, and each write of a command fails in turn.
"""

from __future__ import annotations

import errno
import itertools
import os
import secrets
import tempfile
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from unittest.mock import patch

import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule, run_state_machine_as_test

from meshd.app.control.backup.create import Installation, create_backup
from meshd.app.control.backup.location import Location
from meshd.app.control.backup.restore import Restore, RestoreOptions
from meshd.control.sources.files import ManualWatcher
from meshd.control.sources.kubernetes.client import ApiServer
from meshd.errors import MeshdError
from meshd.net.clients.etcd import EtcdClient
from meshd.net.clients.service import ServiceError
from meshd.protocol.messages.operator import ChangeRequest, ObjectName, RollbackRequest, SentText
from tests.support.builders.resources import authorization_policy
from tests.support.mesh.stepped_control import Control
from tests.support.servers.etcd import Etcd, needs_etcd
from tests.support.servers.kubernetes import kubernetes, needs_kubernetes

NAMES = st.sampled_from("abc")
CONTENTS = st.dictionaries(NAMES, st.sampled_from("xyz"), min_size=1)
FILES = st.sampled_from(["a.yaml", "z.yaml", "team/t.yaml", "applied/shop/ServiceEntry-a.yaml"])
INDEXES = st.integers(0, 5)
NEVER = 1000
FAILURES = st.sampled_from([NEVER, 0, 0, 1, 3, 6])
"""The first write that fails. A command survives the failure of some writes, so later starts reach further."""
NAMESPACES = ["  namespace: shop\n", "", "  namespace:\n", '  namespace: ""\n', "  namespace: ~\n  labels:\n"]


def text_of(content, namespace=NAMESPACES[0]):
    return "---\n".join(
        f"apiVersion: networking.istio.io/v1\nkind: ServiceEntry\nmetadata:\n  name: {name}\n{namespace}"
        f"spec:\n  hosts: [{value}.{name}.test]\n  ports: [{{number: 80, name: http, protocol: HTTP}}]\n"
        for name, value in content.items()
    )


class Store(RuleBasedStateMachine):
    """The commands that all stores have. ``model`` has the resources in force."""

    def __init__(self, url=""):
        super().__init__()
        self.stack = ExitStack()
        self.home = Path(self.stack.enter_context(tempfile.TemporaryDirectory())).resolve()
        self.store, self.state = Path(url or self.home / "store"), self.home / "state"
        (self.home / "store").mkdir()
        self.installation = Installation(self.state, Location(self.store))
        self.stack.enter_context(patch("meshd.app.control.stores.make_watcher", lambda _: ManualWatcher()))
        self.stack.enter_context(patch("os.fsync", lambda _: None))
        self.stack.enter_context(patch("meshd.disk.files.sync_file_system", lambda _: None))
        self.writes_left, self.versions, self.saved = -1, {}, None
        self.is_tidy = True
        """Whether nothing was done by hand that justifies a refusal."""
        self.control = Control(self.store, self.state, is_virtual=not url)
        self.stack.callback(self.control.close)

    @initialize()
    def start(self):
        self.control.call(self.control.start)
        self.model = self.read()

    def teardown(self):
        self.stack.close()

    def fails(self):
        self.writes_left -= 1
        return self.writes_left == -1

    def read(self):
        changer = self.control.api.changer
        self.control.call(changer.catch_up, 60)
        found = self.versions[changer.history.version] = self.control.in_force()
        return found

    def files(self):
        return {}

    def check_files(self, before):
        assert self.files() == before

    def attempt(self, command, first_failure):
        """Let each write fail in turn. Return the first result that no such failure has caused."""
        before = self.files()
        for number in itertools.count(first_failure):
            self.writes_left = number
            result = command()
            has_failed, self.writes_left = self.writes_left < 0, -1
            if result is None:
                assert (self.read(), self.files()) == (self.model, before)
            if result is not None or not has_failed:
                return result
        raise AssertionError

    def change(self, command, request, wanted, first_failure, *, is_possible=True):
        before = self.files()
        response = self.attempt(partial(self.control.call, self.control.send, command, request), first_failure)
        if response is None:
            assert not (self.is_tidy and is_possible)
            return
        assert self.control.in_force() == wanted == self.read() == self.versions[response["version"]]
        actions = {
            each["object"].removeprefix("ServiceEntry shop/"): each["action"] for each in response.get("changes", ())
        }
        for name in {*self.model, *wanted}:
            assert (actions.get(name) == "deleted") == (name not in wanted)
            assert actions.get(name, "unchanged") != "unchanged" or self.model.get(name) == wanted[name]
        self.model = wanted
        self.check_files(before)

    @rule(content=CONTENTS, namespace=st.sampled_from(NAMESPACES), failure=FAILURES)
    def apply(self, content, namespace=NAMESPACES[0], failure=NEVER):
        request = ChangeRequest((SentText("sent.yaml", text_of(content, namespace)),), namespace="shop")
        self.change("apply", request, self.model | content, failure)

    @rule(names=st.sets(NAMES, min_size=1, max_size=2), failure=FAILURES)
    def delete(self, names, failure=NEVER):
        request = ChangeRequest(objects=tuple(ObjectName("ServiceEntry", name, "shop") for name in sorted(names)))
        wanted = {name: value for name, value in self.model.items() if name not in names}
        self.change("delete", request, wanted, failure, is_possible=names <= self.model.keys())

    @rule(index=INDEXES, failure=FAILURES)
    def rollback(self, index, failure=NEVER):
        version = [*self.versions][index % len(self.versions)]
        self.change("rollback", RollbackRequest(version), self.versions[version], failure)

    @rule()
    def restart(self):
        self.control.call(self.control.stop)
        self.control.call(self.control.start)
        assert self.read() == self.model

    @rule(failure=FAILURES)
    def back_up_or_restore(self, failure=NEVER):
        if self.saved is None:
            backup = self.control.call(create_backup, self.installation, self.control.deps)
            self.saved = backup, self.model, self.is_tidy
            return
        (backup, model, was_tidy), self.saved = self.saved, None
        options = RestoreOptions(lambda _: None, lambda _: None, "old", replace=("configuration",))

        async def restore():
            with suppress(MeshdError, ExceptionGroup):
                return await Restore(backup, self.installation, options, self.control.deps).run()

        if self.attempt(partial(self.control.call, restore), failure) is None:
            assert not self.is_tidy
            return
        wanted, self.model = self.restored(model), self.read()
        assert self.model == wanted or not was_tidy
        assert (
            self.control.call(create_backup, self.installation, self.control.deps).store.items() >= backup.store.items()
        )

    def restored(self, model):
        return model


class Directory(Store):
    def __init__(self):
        super().__init__()
        self.mounts, self.numbers = set(), itertools.count()
        for name in ("open", "replace", "unlink", "link", "symlink", "chmod"):
            self.stack.enter_context(patch(f"os.{name}", partial(self.system_call, name, getattr(os, name))))

    def system_call(self, name, real, *arguments, **options):
        paths = {str(each) for each in arguments}
        if name in ("replace", "unlink", "link") and paths & self.mounts:
            raise OSError(errno.EXDEV if name == "link" else errno.EBUSY, "a mount point")
        is_write = name != "open" or arguments[1] & os.O_CREAT
        is_of_change = any(part in path for path in paths for part in (".yaml", "change.json", "told.json"))
        # A second failure, while the first one is undone, is outside the guarantee.
        if is_write and is_of_change and not self.mounts and self.fails():
            raise OSError(errno.EIO, "input/output error")
        return real(*arguments, **options)

    def files(self):
        paths = sorted(each for each in self.home.rglob("*.yaml") if not each.is_relative_to(self.state))
        return {each: each.readlink() if each.is_symlink() else each.read_bytes() for each in paths}

    def check_files(self, before):
        after = self.files()
        assert all(path in after or path.is_relative_to(self.store) for path in before)
        kept = {*after.values(), *(each.read_bytes() for each in self.state.glob("history/texts/*"))}
        assert all(text in kept for text in before.values() if isinstance(text, bytes))

    def path(self, name):
        (self.store / name).parent.mkdir(parents=True, exist_ok=True)
        return self.store / name

    def existing(self, index):
        """A list with one file, if there is any."""
        paths = [each for each in self.files() if each.is_relative_to(self.store) and str(each) not in self.mounts]
        return paths and [paths[index % len(paths)]]

    def notice(self):
        self.model, self.is_tidy = self.read(), False

    @rule(name=FILES, content=CONTENTS)
    def edit(self, name, content):
        with suppress(OSError):
            self.path(name).write_text(f"# note {next(self.numbers)}\n{text_of(content)}")
        self.notice()

    @rule(
        index=INDEXES, line=st.sampled_from(["# a remark", "  a: [", "  resolution: x", "  exportTo:", "---\nnote: 1"])
    )
    def append(self, index, line):
        for path in filter(Path.exists, self.existing(index)):
            path.write_text(f"{path.read_text()}{line}\n")
        self.notice()

    @rule(index=INDEXES, name=FILES | st.just("off.txt"))
    def rename(self, index, name):
        for path in self.existing(index):
            # A link in the place of its own target would be a loop, which backups refuse.
            if not (path.is_symlink() and path.resolve() == self.path(name).resolve()):
                path.rename(self.path(name))
        self.notice()

    @rule(content=CONTENTS, kind=st.sampled_from(["file", "directory", "inside"]))
    def link(self, content, kind):
        (outside := self.home / f"outside{next(self.numbers)}").mkdir()
        (outside / "o.yaml").write_text(text_of(content))
        for target in {"file": [outside / "o.yaml"], "directory": [outside], "inside": self.existing(0)}[kind]:
            self.path(outside.name + target.suffix).symlink_to(target)
        self.notice()

    @rule(index=INDEXES)
    def mount_or_unmount(self, index):
        self.mounts = set() if self.mounts else set(map(str, self.existing(index)))
        self.notice()


class EtcdKeys(Store):
    def __init__(self, server):
        super().__init__(f"etcd://127.0.0.1:{server.port}/{secrets.token_hex(8)}")
        real = EtcdClient.change

        async def change(client, compares, values, *arguments, **options):
            if any(key.endswith("/head") or "/texts/" in key for key in values) and self.fails():
                raise ServiceError("etcd", "does not respond")
            return await real(client, compares, values, *arguments, **options)

        self.stack.enter_context(patch.object(EtcdClient, "change", change))


class ClusterObjects(Store):
    ENTRIES = "/apis/networking.istio.io/v1/namespaces/shop/serviceentries"

    def __init__(self, cluster):
        cluster.ask("DELETE", self.ENTRIES)
        super().__init__(f"kubernetes://{cluster.kubeconfig()}")
        self.cluster, real, loses_response = cluster, ApiServer.exchange, itertools.cycle((True, False))

        async def exchange(server, method, path, *arguments):
            send = partial(real, server, method, path, *arguments)
            if method != "GET" and "serviceentries" in path and "dryRun" not in f"{path}{arguments}" and self.fails():
                if next(loses_response):
                    with suppress(ServiceError):
                        await send()
                raise ServiceError("the API server", "does not respond")
            return await send()

        self.stack.enter_context(patch.object(ApiServer, "exchange", exchange))

    @rule(name=NAMES)
    def edit(self, name):
        if name in self.model:
            change = {"spec": {"hosts": [f"k.{name}.test"]}}
            self.cluster.ask("PATCH", f"{self.ENTRIES}/{name}?fieldManager=kubectl-edit", change)
            self.model = self.read()

    @rule(failure=FAILURES)
    def back_up_or_restore(self, failure=NEVER):
        """A restore becomes another owner of the fields."""
        is_restore = self.saved is not None
        super().back_up_or_restore(failure)
        self.is_tidy &= not is_restore

    def restored(self, model):
        return self.model | model


@pytest.fixture
def explore(request):
    is_thorough = request.config.getoption("--hypothesis-profile") == "thorough"

    def run(machine, examples, steps):
        options = settings(
            max_examples=examples * (16 if is_thorough else 1),
            stateful_step_count=steps,
            derandomize=not is_thorough,
            database=None,
            # Each attempt to shrink an example starts a control plane.
            phases=[Phase.generate],
            report_multiple_bugs=False,
            suppress_health_check=list(HealthCheck),
        )
        run_state_machine_as_test(machine, settings=options)

    return run


@pytest.mark.slow
@pytest.mark.hypothesis
def test_a_directory(explore):
    explore(Directory, 6, 30)


@pytest.mark.slow
@pytest.mark.hypothesis
@needs_etcd
def test_etcd(explore, tmp_path):
    with Etcd(tmp_path) as server:
        with started(EtcdKeys(server)) as store:
            # A restore keeps the history, so a rollback can revert it.
            store.apply({"a": "x"})
            store.back_up_or_restore()
            store.apply({"a": "y", "b": "y"})
            store.back_up_or_restore()
            store.rollback(2)
        explore(partial(EtcdKeys, server), 4, 12)


@pytest.mark.long
@pytest.mark.timeout(900)
@needs_kubernetes
def test_kubernetes(explore, tmp_path):
    with kubernetes(tmp_path) as cluster:
        cluster.define_kinds("networking.istio.io")
        cluster.create("/api/v1/namespaces", "shop")
        with started(ClusterObjects(cluster)) as store:
            store.apply({"a": "x", "b": "x"}, failure=0)
            store.apply({"a": "y", "b": "y", "c": "y"}, failure=0)
            store.back_up_or_restore()
            store.delete({"a", "b"}, failure=0)
            store.rollback(1, failure=0)
            store.back_up_or_restore(failure=0)
        explore(partial(ClusterObjects, cluster), 3, 12)


@contextmanager
def started(machine):
    try:
        machine.start()
        yield machine
    finally:
        machine.teardown()


@pytest.fixture
def store():
    with started(Directory()) as machine:
        yield machine


@pytest.mark.parametrize("namespace", NAMESPACES[2:4])
def test_an_empty_namespace_is_that_of_the_command(store, namespace):
    store.apply({"a": "x", "b": "x"}, namespace, failure=0)
    assert store.model == {"a": "x", "b": "x"}


def test_rollbacks_follow_renamed_linked_and_broken_files(store):
    store.edit("a.yaml", {"a": "x"})
    store.link({"b": "x"}, "file")
    store.rename(0, "z.yaml")
    for index in (0, 2, 1, 0, 1):
        store.rollback(index)
        assert len(store.model) == index
    store.append(0, "  a: [")
    store.rollback(0)
    assert store.model == {}


@pytest.mark.parametrize("mistake", [("spec:", "spec: ["), ("action", "acton"), ("istio.io", "isito.io")])
def test_a_rollback_after_a_rejected_edit_needs_a_version(store, mistake):
    def roll_back(**options):
        return store.control.call(store.control.send, "rollback", RollbackRequest(**options))

    file = store.path("policy.yaml")
    file.write_text(authorization_policy("{action: ALLOW}"))
    store.edit("a.yaml", {"a": "x"})
    store.apply({"b": "x"})
    file.write_text(file.read_text() + "# A comment is no mistake.\n")
    assert roll_back(dry_run=True)
    file.write_text(file.read_text().replace(*mistake))
    assert roll_back() is None
    assert roll_back(force=True, dry_run=True)
    assert store.read() == {"a": "x", "b": "x"}
    # Now the error is older than the latest version.
    store.apply({"b": "y"})
    assert roll_back()
    assert store.read() == {"a": "x", "b": "x"}


def test_a_command_fails_if_a_broken_file_keeps_another_definition_in_force(store):
    store.apply({"a": "x"})
    store.edit("z.yaml", {"a": "y"})
    store.append(1, "  a: [")
    store.apply({"a": "z"})
    assert store.model == {"a": "y"}


def test_a_version_with_a_broken_file_is_not_reported_as_restored(store):
    store.edit("a.yaml", {"a": "x"})
    store.append(0, "  a: [")
    store.edit("z.yaml", {"b": "x"})
    store.edit("a.yaml", {"a": "y"})
    store.rollback(2)
    assert store.model == {"a": "y", "b": "x"}


def test_a_rollback_does_not_delete_a_file_that_was_only_unreadable(store):
    store.link({"a": "x"}, "file")
    (store.home / "outside0").rename(store.home / "away")
    store.edit("z.yaml", {"b": "x"})
    (store.home / "away").rename(store.home / "outside0")
    store.edit("z.yaml", {"b": "y"})
    store.rollback(2)
    assert "a" in store.model


def test_a_rollback_reports_the_end_of_a_last_valid_version(store):
    store.edit("a.yaml", {"a": "x"})
    store.edit("z.yaml", {"a": "y"})
    store.append(1, "  a: [")
    store.rollback(1)
    assert store.model == {"a": "x"}


def test_a_rollback_removes_a_dangling_link_whose_last_valid_version_is_overridden(store):
    store.edit("a.yaml", {"a": "x"})
    store.link({}, "inside")
    store.edit("a.yaml", {"a": "y"})
    store.rename(0, "z.yaml")
    store.rollback(0)
    assert store.model == {}


def test_a_deletion_also_removes_an_overridden_last_valid_version(store):
    store.apply({"a": "x"})
    store.edit("a.yaml", {"a": "y"})
    store.append(0, "  a: [")
    store.delete({"a"})
    assert store.model == {}


@pytest.mark.parametrize("other", [{}, {"a": "y"}])
def test_a_kept_resource_is_deleted_unless_another_file_defines_it(store, other):
    store.edit("a.yaml", {"a": "x"})
    store.edit("z.yaml", other)
    store.append(0, "  a: [")
    store.delete({"a"})
    store.restart()
    assert store.model == other


def test_a_rollback_removes_a_chain_of_links(store):
    store.path("b.yaml").symlink_to("a.yaml")
    store.path("c.yaml").symlink_to("b.yaml")
    store.edit("a.yaml", {"a": "x"})
    store.rollback(0, failure=0)
    assert store.model == store.files() == {}


def test_a_write_fails_if_it_would_replace_the_last_valid_version_of_a_dangling_link(store):
    store.edit("applied/shop/ServiceEntry-a.yaml", {"b": "x"})
    store.link({}, "inside")
    store.rename(0, "off.txt")
    store.apply({"a": "x"})
    assert store.model == {"b": "x"}


def test_a_write_fails_if_it_would_also_change_a_link(store):
    store.edit("applied/shop/ServiceEntry-a.yaml", {})
    store.link({}, "inside")
    store.apply({"a": "x"})
    assert store.model == {}


@pytest.mark.parametrize("target", ["applied", "applied/shop"])
@pytest.mark.parametrize(("link", "expected"), [("a-team", {}), ("team", {"a": "x"})])
def test_a_write_fails_if_it_would_be_read_through_a_dangling_link_to_a_directory(store, target, link, expected):
    store.path(link).symlink_to(target)
    store.is_tidy = False
    store.apply({"a": "x"})
    assert store.model == expected
