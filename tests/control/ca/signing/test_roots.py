"""A root and a token that were made while the clock was ahead."""

import pytest

from meshd.control.api.operator.credentials import OperatorStore, Role
from meshd.control.ca.authority import open_authority
from meshd.control.ca.signing.roots import OwnCa
from meshd.control.ca.signing.rotation import rotation_steps
from meshd.control.ca.tokens import TokenStore
from meshd.errors import ConfigError, IdentityError

NOW = 1_800_000_000
FUTURE = NOW + 86400


def start(state, now):
    OwnCa(state, "cluster.local", lambda: now).repair_start()
    return open_authority(state, "cluster.local", lambda: now)


def test_the_root_of_one_machine_gets_an_earlier_start_and_keeps_its_key(tmp_path):
    first, second = start(tmp_path, FUTURE), start(tmp_path, NOW)
    assert (second.pin, second.signer.not_after, len(second.bundle.roots)) == (first.pin, first.signer.not_after, 1)
    assert start(tmp_path, FUTURE).bundle == second.bundle


@pytest.mark.parametrize("obstacle", ["token", "operator", "unset clock"])
def test_otherwise_the_root_stays_and_the_named_commands_replace_it(tmp_path, obstacle):
    first = start(tmp_path, FUTURE)
    if obstacle == "token":
        TokenStore(tmp_path / "tokens", lambda: FUTURE).create("default", "web")
    elif obstacle == "operator":
        OperatorStore(tmp_path / "operators", lambda: FUTURE).add("ann", max(Role))
    with pytest.raises(ConfigError, match="if the clock is right, `meshd ca rotate prepare`"):
        start(tmp_path, 86400 if obstacle == "unset clock" else NOW)
    assert start(tmp_path, FUTURE).bundle == first.bundle
    steps = rotation_steps(tmp_path, "cluster.local", lambda: NOW)
    steps.prepare()
    steps.activate(force=True)
    assert start(tmp_path, NOW).pin != first.pin


def test_a_token_from_the_future_is_refused(tmp_path):
    token, text = TokenStore(tmp_path, lambda: FUTURE).create("default", "web")
    assert TokenStore(tmp_path, lambda: FUTURE - 3600).check(text) == token
    with pytest.raises(IdentityError, match="date in the future"):
        TokenStore(tmp_path, lambda: NOW).check(text)
