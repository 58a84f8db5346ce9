"""``meshd ca`` on the state directory of a control plane that does not run."""

from __future__ import annotations

import json
import time
from pathlib import Path

import pytest

from meshd.app.control.ca import FileSource
from meshd.app.control.settings import CaFiles
from meshd.control.ca.authority import open_authority
from meshd.control.ca.signing.roots import Roots, root_id
from meshd.control.ca.signing.rotation import RotationRefused
from tests.support.builders.pki import key_to_pem, make_ca
from tests.support.fakes.authorities import StaticSource
from tests.support.system.commands import invoke


@pytest.fixture
def state(tmp_path: Path) -> Path:
    open_authority(tmp_path / "state", "cluster.local", time.time)
    return tmp_path / "state"


def run(*arguments: str, state: Path) -> str:
    result = invoke("ca", *arguments, "--state", state)
    if isinstance(result.exception, RotationRefused):
        raise result.exception
    assert result.exit_code == 0, result.output
    return result.output


@pytest.mark.slow
def test_another_root_step_by_step(state: Path) -> None:
    assert "signer: meshd's own root, in" in run("show", state=state)
    assert "run `meshd ca rotate activate`" in run("rotate", "prepare", state=state)
    shown = json.loads(run("show", "-o", "json", state=state))
    assert [root["state"] for root in shown["roots"]] == ["signs", "next"]
    assert "signs from now on" in run("rotate", "activate", state=state)
    new = json.loads(run("show", "-o", "json", state=state))["roots"]
    assert [(root["state"], root["hash"]) for root in new] == [
        ("signs", shown["roots"][1]["hash"]),
        ("old", shown["roots"][0]["hash"]),
    ]
    assert run("show", state=state).count("old  ") == 1
    assert run("show", "--pem", state=state).count("BEGIN CERTIFICATE") == 2
    assert "one old root is no longer trusted" in run("rotate", "forget", state=state)
    assert "as soon as one starts, it runs the other steps" in run("rotate", "--all", state=state)


def test_one_step_is_named(state: Path) -> None:
    for arguments in (["rotate"], ["rotate", "prepare", "--all"], ["rotate", "sideways"]):
        result = invoke("ca", *arguments, "--state", state)
        assert result.exit_code == 2
        assert "prepare, activate, forget" in result.output


def test_an_authority_of_the_users_is_the_users(state: Path) -> None:
    from meshd.certs.x509.ca_keys import CaMaterial

    other = make_ca()
    open_authority(state, "cluster.local", time.time, plugin=StaticSource(CaMaterial(other.pem, key_to_pem(other.key))))
    with pytest.raises(RotationRefused, match="replace the files"):
        run("rotate", "prepare", state=state)
    assert "your own CA" in run("show", state=state)
    roots, coming = Roots(state, time.time), make_ca().pem
    roots.remember(coming)

    def root_state() -> str:
        shown = json.loads(run("show", "-o", "json", state=state))["roots"]
        return next(str(each["state"]) for each in shown if each["hash"].startswith(f"sha256:{root_id(coming)}"))

    assert root_state() == "trusted", "it has signed nothing yet"
    with pytest.raises(RotationRefused, match="there is no old root"):
        run("rotate", "forget", state=state)
    roots.note(root_id(coming), time.time() + 60)
    assert root_state() == "old"


@pytest.mark.parametrize("names", [("ca-cert", "ca-key", "root-cert"), ("tls.crt", "tls.key", "ca.crt")])
def test_a_directory_as_istios_secret_has_it(tmp_path: Path, names: tuple[str, str, str]) -> None:
    root = make_ca()
    below = root.intermediate("mesh")
    for name, text in zip(names, (below.pem, key_to_pem(below.key), root.pem), strict=True):
        (tmp_path / (name if "." in name else f"{name}.pem")).write_text(text)
    assert FileSource(CaFiles.inside(tmp_path)).read().chain_pem.strip() == root.pem.strip()


def test_a_repeated_rotation_creates_no_second_root(state: Path) -> None:
    run("rotate", "--all", state=state)
    assert "a new root already exists" in run("rotate", "--all", state=state)
    run("rotate", "activate", state=state)
    result = invoke("ca", "rotate", "--all", "--state", state)
    assert "the last rotation has not ended" in str(result.exception)
    assert run("show", "--pem", state=state).count("BEGIN CERTIFICATE") == 2
    assert "created a new root" in run("rotate", "--all", "--force", state=state)
