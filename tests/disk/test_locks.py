"""File locks, and what each of their users does on a file system without them."""

import errno
import fcntl
import os
import threading
from contextlib import contextmanager
from pathlib import Path

import pytest
import trio

from meshd.app.control.backup.state import check_unused
from meshd.app.control.preflight import LOCK_FILE, is_locked, usable_directories
from meshd.app.control.settings import ControlSettings
from meshd.certs.storage import Keystore
from meshd.control.ca.signing.roots import Roots, lock_roots
from meshd.control.health.notifications.state import NotificationState
from meshd.control.health.notifications.store import NotificationStore
from meshd.control.quotas.counters import QuotaUsageFile
from meshd.control.replicas.agreement import SingleControlPlane
from meshd.control.replicas.lock import is_copy_locked, lock_copy
from meshd.disk.locks import LockError, open_locked
from meshd.errors import ConfigError, StartError
from tests.support.features import needs_features

CAUSE = "the file system does not provide file locks"


@pytest.fixture
def state(tmp_path, monkeypatch):
    directory = tmp_path / "state"
    directory.mkdir(mode=0o700)
    (directory / "Procfile").write_text("web: true\n")
    monkeypatch.chdir(directory)
    monkeypatch.setenv("MESHD_RUNTIME_DIR", str(tmp_path / "run"))
    return directory


@pytest.fixture
def no_locks(monkeypatch):
    def refuse(descriptor, operation):
        raise OSError(errno.ENOLCK, os.strerror(errno.ENOLCK))

    monkeypatch.setattr(fcntl, "flock", refuse)


@contextmanager
def locked_by_other(path: Path):
    """The paths and the system call are those of all releases, which must exclude each other."""
    descriptor = os.open(path, os.O_RDONLY if path.is_dir() else os.O_RDONLY | os.O_CREAT)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield
    finally:
        os.close(descriptor)


def start_control_plane(state):
    with usable_directories(ControlSettings(store=state), state):
        pass


def start_proxy(state):
    Keystore.open(state).close()


def start_up(state):
    from meshd.features.up import launcher
    from meshd.features.up.plan import UpSettings

    launcher.run(UpSettings())


def restore(state):
    (state / LOCK_FILE).touch()
    check_unused(state, state / LOCK_FILE)


def change_roots(state):
    with lock_roots(state):
        pass


def count_quota(state):
    with QuotaUsageFile(state / "quotas.jsonl").locked():
        pass


async def store_notification(state):
    store = NotificationStore(state / "state.json", SingleControlPlane(), trio.current_time)
    await store.change(lambda _state, _now: NotificationState(rollout_failures=("a",)))


@pytest.mark.parametrize("name", [".", "new"])
def test_a_lock_lasts_until_it_is_closed(state, name):
    descriptor = open_locked(state / name)
    assert open_locked(state / name) is None
    with pytest.raises(BlockingIOError), locked_by_other(state / name):
        pass
    os.close(descriptor)
    os.close(open_locked(state / name))


def test_a_file_is_locked_with_write_access_as_nfs_requires(state):
    descriptor = open_locked(state / "lock")
    assert fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDWR
    os.close(descriptor)


@needs_features("up")
@pytest.mark.parametrize(
    "use", [start_control_plane, start_proxy, start_up, restore, change_roots, count_quota, lock_copy, is_copy_locked]
)
def test_nothing_continues_without_locks(state, no_locks, use):
    with pytest.raises(LockError, match=CAUSE) as caught:
        use(state)
    assert Path(caught.value.origin).is_relative_to(state)


def test_an_expiry_is_not_stored_without_locks(state, no_locks, caplog):
    roots = Roots(state, lambda: 0.0)
    roots.note("a", 100.0)
    assert roots.last_expiry("a") is None
    assert CAUSE in caplog.records[0].error


async def test_notifications_are_not_stored_without_locks(state, no_locks, caplog, autojump_clock):
    await store_notification(state)
    assert not (state / "state.json").exists()
    assert CAUSE in caplog.records[0].error


@needs_features("up")
@pytest.mark.parametrize(
    ("use", "name", "problem"),
    [
        (start_proxy, "lock", "another process uses this state directory"),
        (start_up, ".", "`meshd up` already runs"),
        (restore, "in-use.lock", "control plane"),
        (count_quota, "quotas.jsonl", "another process has locked the file"),
    ],
)
def test_another_process_is_respected(state, use, name, problem):
    with locked_by_other(state / name), pytest.raises((ConfigError, StartError, OSError), match=problem):
        use(state)


def test_control_planes_notice_each_other(state, caplog):
    with locked_by_other(state / "in-use.lock"), locked_by_other(state / "replica.lock"):
        assert is_locked(state / LOCK_FILE)
        assert lock_copy(state) is None
        start_control_plane(state)
    assert "another control plane already uses" in caplog.text


async def test_notifications_respect_another_process(state, caplog, autojump_clock):
    with locked_by_other(state / ".lock"):
        await store_notification(state)
    assert not (state / "state.json").exists()
    assert "another process" in caplog.records[0].error


def test_a_change_of_the_roots_waits_for_another_process(state):
    change = threading.Thread(target=change_roots, args=(state,))
    with locked_by_other(state):
        change.start()
        change.join(0.05)
        assert change.is_alive()
    change.join()
    with lock_roots(state), pytest.raises(BlockingIOError), locked_by_other(state):
        pass
