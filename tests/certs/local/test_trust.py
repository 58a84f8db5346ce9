"""The printed commands add a root, keep all others, and work again: with real programs, in a home of their own."""

import os
import re
import shutil
import subprocess

import pytest

from meshd.certs.local.trust import trust_commands
from tests.support.builders.pki import make_ca

pytestmark = pytest.mark.slow

NEW, OLD, SNAP = ".local/share/pki/nssdb", ".pki/nssdb", "snap/chromium/current/.pki/nssdb"


@pytest.fixture
def home(tmp_path):
    directory = tmp_path / "my home"
    directory.mkdir()
    for name in ("company", "first", "second"):
        # Some editors leave out the last line break.
        (directory / f"{name} root.crt").write_text(make_ca(name).pem.strip())
    return directory


def commands(home, client, *names):
    return [trust_commands((home / f"{n} root.crt").read_text(), f"{n} root.crt", "linux")[client] for n in names]


def shell(home, *lines):
    variables = {"HOME": str(home), "PATH": os.environ["PATH"]}
    command = ["sh", "-ec", "\n".join(lines)]
    return subprocess.run(command, cwd=home, env=variables, check=True, capture_output=True, text=True).stdout


@pytest.mark.parametrize("earlier", [[], ["company"]])
def test_node_gets_all_roots_in_any_directory(home, earlier):
    exports = [f"export NODE_EXTRA_CA_CERTS='{name} root.crt'" for name in earlier]
    adding = commands(home, "Node.js", "first", "second", "second")
    bundle = shell(home, *exports, *adding, "cd /", 'cat "$NODE_EXTRA_CA_CERTS"')
    for name in (*earlier, "first", "second"):
        assert (home / f"{name} root.crt").read_text() + "\n" in bundle


def test_node_may_name_a_deleted_file(home):
    adding = commands(home, "Node.js", "first")
    assert "BEGIN CERTIFICATE" in shell(home, "NODE_EXTRA_CA_CERTS=gone", *adding, 'cat "$NODE_EXTRA_CA_CERTS"')


@pytest.mark.skipif(shutil.which("certutil") is None, reason="there is no chromium or no certutil on PATH")
@pytest.mark.parametrize(
    ("before", "after"),
    [([], [OLD]), ([NEW], [NEW]), ([OLD], [OLD]), ([NEW, OLD], [NEW, OLD]), ([SNAP], [OLD, SNAP])],
)
def test_chromium_keeps_its_database_and_its_roots(home, before, after):
    for database in before:
        shell(home, f"mkdir -p {database}", f"certutil -d sql:{database} -A -t C,, -n company -i 'company root.crt'")
    shell(home, *commands(home, "Chromium", "first", "second", "second"))
    assert [each for each in (NEW, OLD, SNAP) if (home / each).exists()] == after
    for database in after:
        trusted = re.findall(r"(?m)^(\S+) +C,,", shell(home, f"certutil -d sql:{database} -L"))
        assert len(trusted) == 2 + (database in before)


def test_each_root_has_its_own_file_for_debian(home):
    first, second = (re.search(r"/usr/local/\S+\.crt", each)[0] for each in commands(home, "Debian", "first", "second"))
    assert first != second
