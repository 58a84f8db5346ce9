"""Other users cannot read the secrets that meshd writes into a store, and the users of the store still can."""

import os
import stat
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest

from meshd.control.sources.files import inline
from meshd.control.store.directory import WritableDirectory
from meshd.control.store.layout import Layout
from meshd.control.store.plan import digest_of
from tests.support.system.programs import needs_linux

HASH = "$2b$10$N9qo8uLOickgx2ZMRZoMyeIjZAgcfl7p92ldGxad68LJZdL17lhWy"
PASSWORD = f"{{kind: Password, spec: {{users: ['admin:{HASH}']}}}}".encode()
ROUTE = b"{kind: VirtualService, spec: {hosts: [a.test], http: [{route: [{destination: {host: web}}]}]}}"
CONTROL_PLANE, OWNER, STRANGER = 61001, 61002, 61003

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


@pytest.fixture
def store():
    """Other users cannot enter the directories of pytest."""
    umask = os.umask(0o022)
    with tempfile.TemporaryDirectory() as name:
        home = Path(name)
        home.chmod(0o755)
        for directory in (home / "mesh", home / "state"):
            directory.mkdir()
            directory.chmod(0o777)
        yield WritableDirectory(Layout(home / "mesh"), home / "state", inline)
    os.umask(umask)


async def write(store, name, text):
    await store.replace({name: text}, {name: digest_of(store.read_text(name))})
    return store.root / name


def mode(file):
    return stat.S_IMODE(file.stat().st_mode)


@contextmanager
def as_user(user):
    os.setegid(user)
    os.seteuid(user)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(0)


def readers(file):
    def can_read(user):
        with as_user(user):
            return os.access(file, os.R_OK, effective_ids=True)

    return set(filter(can_read, (CONTROL_PLANE, OWNER, STRANGER)))


@pytest.mark.parametrize(
    "text",
    [
        PASSWORD,
        ROUTE + b"\n---\n" + PASSWORD,
        PASSWORD[:-3],
        b"# users: ['admin:%b']\n%b" % (HASH.encode(), ROUTE),
        b"{kind: Secret, stringData: {a: b}}",
        b"{kind: AccessList, spec: {by: 'request.headers[x-partner]', entries: [abc]}}",
        b"{kind: HeaderPolicy, spec: {rules: [{headers: {request: {set: {authorization: Bearer abc}}}}]}}",
        b"{kind: AuthorizationPolicy, spec: {rules: [{when: [{key: 'request.headers[x-partner]', values: [abc]}]}]}}",
    ],
    ids=lambda _: "",
)
async def test_a_file_becomes_private_with_its_first_secret(store, text):
    assert mode(await write(store, "applied/new.yaml", text)) == 0o600
    assert mode(await write(store, "old.yaml", ROUTE)) == 0o644
    assert mode(await write(store, "old.yaml", text)) == 0o600


async def test_a_group_keeps_the_access_that_it_was_given(store):
    (await write(store, "a.yaml", ROUTE)).chmod(0o640)
    assert mode(await write(store, "a.yaml", PASSWORD)) == 0o640
    store.root.chmod(0o2775)
    assert mode(await write(store, "b.yaml", PASSWORD)) == 0o660


def test_a_start_closes_the_applied_files_with_secrets(store):
    (store.root / "applied").mkdir()
    texts = {"applied/a.yaml": PASSWORD, "applied/b.yaml": ROUTE, "by-hand.yaml": PASSWORD}
    for name, text in texts.items():
        (store.root / name).write_bytes(text)
    with store.unchanging():
        assert [mode(store.root / name) for name in texts] == [0o600, 0o644, 0o644]


@needs_root
async def test_root_gives_a_file_to_the_owner_of_the_store(store):
    os.chown(store.root, OWNER, OWNER)
    file = await write(store, "applied/default/a.yaml", PASSWORD)
    assert (mode(file), readers(file), file.parent.stat().st_uid) == (0o600, {OWNER}, OWNER)


@needs_root
@needs_linux
async def test_the_owner_of_a_mounted_store_still_reads_its_files(store):
    os.chown(store.root, OWNER, OWNER)
    for text in (PASSWORD, PASSWORD + b"\n"):
        with as_user(CONTROL_PLANE):
            file = await write(store, "applied/default/a.yaml", text)
        assert readers(file) == {CONTROL_PLANE, OWNER}
