"""No command destroys a user's file that is in the place of its output."""

import re
from pathlib import Path

import pytest

from meshd.cli.cert.fetch import IdentityFiles
from meshd.cli.config.client import open_editor
from meshd.cli.prometheus.setup import CREDENTIAL_FILE, RULES_FILE, Access, write_files
from meshd.cli.test import _write_junit
from meshd.errors import StartError
from meshd.net.address import Address
from meshd.testing.cases.results import junit_xml
from tests.support.builders.tls import issue
from tests.support.features import needs_features
from tests.support.system.programs import finished_forked

OWN = "# an afternoon of work\n"


@pytest.fixture
def copies(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    return lambda: [file.read_text() for file in tmp_path.glob("state/meshd/replaced-files/*/**/*") if file.is_file()]


def new_identity():
    return issue("spiffe://cluster.local/ns/default/sa/shop")


ACCESS = Access(Address("127.0.0.1", 1), "credential", 1)
WRITERS = {
    "report.xml": lambda directory: _write_junit(directory / "report.xml", junit_xml(())),
    RULES_FILE: lambda directory: write_files(directory, ACCESS),
    CREDENTIAL_FILE: lambda directory: write_files(directory, ACCESS),
    "key.pem": lambda directory: IdentityFiles(directory).write(new_identity()),
    "certificate.pem": lambda directory: IdentityFiles(directory).write(new_identity()),
}


@pytest.mark.parametrize("name", WRITERS)
def test_a_foreign_file_is_copied_once(tmp_path, copies, capsys, name):
    (tmp_path / name).write_text(OWN)
    for _ in range(2):
        WRITERS[name](tmp_path)
    assert (tmp_path / name).read_text() != OWN
    assert copies() == [OWN]
    assert (Path(re.findall(r" is in (\S+)", capsys.readouterr().err)[0]) / name).read_text() == OWN


@pytest.mark.parametrize("name", WRITERS)
def test_a_foreign_file_stays_without_a_copy(tmp_path, monkeypatch, name):
    (tmp_path / name).write_text(OWN)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / name))
    with pytest.raises(StartError, match="cannot be replaced without a copy"):
        WRITERS[name](tmp_path)
    assert (tmp_path / name).read_text() == OWN


@needs_features("up")
def test_the_demo_keeps_only_what_the_user_has_written(copies):
    from meshd.features.up.demo.launcher import _directory
    from meshd.features.up.demo.plan import DemoSettings

    with _directory(DemoSettings()) as directory:
        (directory / "store/tried.yaml").write_bytes((directory / "try/reviews-v3.yaml").read_bytes())
        (directory / "logs/web.log").write_text("a line")
        (directory / "store/mine.yaml").write_text(OWN)
    assert (directory.exists(), copies()) == (False, [OWN])


@pytest.mark.parametrize("ending", ["exit 1", r'printf "\377\0" >> $0'])
def test_a_failed_editor_leaves_the_saved_text(tmp_path, monkeypatch, capsys, ending):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with pytest.raises(StartError):
        open_editor("a: 1\n", "edited", {"EDITOR": f"sh -c 'echo work >> $0; {ending}'"})
    (file,) = tmp_path.iterdir()
    assert b"work" in file.read_bytes()
    assert f"your text is in {file}" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "command"),
    [
        ("gw.yaml", "init"),
        ("config/mtls.yaml", "init"),
        ("out", "backup out --store store --state state"),
        ("out", "bug-report --file out"),
        ("out", "test project/config --junit out"),
        ("out", "convert project/config/mtls.yaml -o out"),
        ("out", "analyze project/config -o out"),
        ("out", "inject -f project/gw.yaml -o out"),
    ],
)
def test_the_text_of_a_file_outlives_a_command(tmp_path, name, command):
    assert finished_forked(tmp_path, "init", "project")[0] == 0
    (tmp_path / name).parent.mkdir(exist_ok=True)
    (tmp_path / name).write_text(OWN)
    _, output = finished_forked(tmp_path, *command.split())
    assert "Traceback" not in output
    assert any(file.is_file() and file.read_bytes() == OWN.encode() for file in tmp_path.rglob("*"))
