"""Commands that change tokens, operators, bans, the CA and logins."""

import json
import os

from meshd.control.replicas.lock import FILE, lock_copy
from tests.support.results.lost import Remote
from tests.support.system.programs import FREE_PORTS, QUIET, running_control, running_forked

IDENTITY = "spiffe://cluster.local/ns/default/sa/shop"


def token_ids(remote):
    return [row["id"] for row in json.loads(remote.run("token", "list", "-o", "json")) if row["state"] != "revoked"]


def creates_a_token(trial):
    remote = Remote(trial)
    remote.judge("token", "create", "shop", says="valid once")
    assert token_ids(remote)


def is_rejected(*command, says):
    return lambda trial: Remote(trial).judge(*command, says=says)


def token_is_lost(trial):
    remote = Remote(trial)
    remote.judge_without_response("token", "create", "shop", hint="token list")
    assert token_ids(remote)


def revokes_a_token(trial):
    remote = Remote(trial)
    remote.run("token", "create", "shop")
    remote.judge("token", "revoke", *token_ids(remote), says="revoked")
    assert not token_ids(remote)


def revocation_is_lost(trial):
    remote = Remote(trial)
    remote.run("token", "create", "shop")
    remote.judge_without_response("token", "revoke", *token_ids(remote), hint="token list")


def is_banned(remote):
    return "shop" in remote.run("cert", "banned")


def with_certificate(trial):
    remote = Remote(trial)
    with running_forked(remote.home, "sidecar", "--service", "shop", *FREE_PORTS, *QUIET) as sidecar:
        sidecar.wait_for("INFO ready")
    return remote


def bans(trial):
    remote = with_certificate(trial)
    remote.judge("cert", "ban", IDENTITY, says="banned")
    assert is_banned(remote)


def ban_is_lost(trial):
    remote = Remote(trial)
    remote.judge_without_response("cert", "ban", IDENTITY, hint="cert banned")
    assert is_banned(remote)


def unbans(trial):
    remote = with_certificate(trial)
    remote.run("cert", "ban", IDENTITY)
    remote.judge("cert", "unban", IDENTITY, says="shop")
    assert not is_banned(remote)


def unban_is_lost(trial):
    remote = with_certificate(trial)
    remote.run("cert", "ban", IDENTITY)
    remote.judge_without_response("cert", "unban", IDENTITY, hint="cert banned")


def state_flags(trial):
    """The state of a stopped control plane, with the operator anna."""
    with running_control(trial.home):
        trial.run("operator", "add", "anna")
    return "--state", trial.home / "state"


def adds_an_operator(trial):
    flags = state_flags(trial)
    trial.judge("operator", "add", "ben", *flags, says="ben has the role viewer")
    assert "ben" in trial.run("operator", "list", *flags)
    # Without a reader, the expected exit code is that of a lost secret, and a removal shows none.
    if trial.has_reader:
        trial.judge("operator", "remove", "ben", *flags, says="no longer an operator")


def no_such_operator(trial):
    trial.judge("operator", "remove", "ben", *state_flags(trial), says="there is no operator")


def is_not_replicated(*command):
    def scenario(trial):
        flags = state_flags(trial)
        # This is how a control plane looks whose etcd does not respond.
        trial.write(f"state/{FILE}", "{}")
        trial.stack.callback(os.close, lock_copy(trial.home / "state"))
        trial.judge(*command, *flags, says="the other control planes have not confirmed it")

    return scenario


def prepares_a_root(trial):
    flags = state_flags(trial)
    trial.judge("ca", "rotate", "prepare", *flags, says="created the root")
    assert "next" in trial.run("ca", "show", *flags)


def step_is_too_early(trial):
    trial.judge("ca", "rotate", "activate", *state_flags(trial), says="prepare")


def logs_in(trial):
    trial.judge(*Remote(trial).login, says="logged in to https://127.0.0.1")
    trial.run("get")


def credential_is_wrong(trial):
    remote = Remote(trial)
    remote.run("operator", "remove", "anna")
    trial.judge(*remote.login, says="does not know this credential")
    assert not list(trial.home.glob(".local/state/meshd/logins/*"))


def logs_out(trial):
    trial.run(*Remote(trial).login)
    trial.judge("logout", says="logged out of https://127.0.0.1")
    assert not list(trial.home.glob(".local/state/meshd/logins/*"))


def is_not_logged_in(trial):
    trial.judge("logout", says="not logged in")


OPERATOR = "operator add, operator remove"
SCENARIOS = {
    ("token create", "yes"): creates_a_token,
    ("token create", "no"): is_rejected("token", "create", "no name", says="no name"),
    ("token create", "unknown"): token_is_lost,
    ("token revoke", "yes"): revokes_a_token,
    ("token revoke", "no"): is_rejected("token", "revoke", "abcdef", says="no join token"),
    ("token revoke", "unknown"): revocation_is_lost,
    ("cert ban", "yes"): bans,
    ("cert ban", "no"): is_rejected("cert", "ban", IDENTITY, says="affects no running proxy"),
    ("cert ban", "unknown"): ban_is_lost,
    ("cert unban", "yes"): unbans,
    ("cert unban", "no"): is_rejected("cert", "unban", IDENTITY, says="shop"),
    ("cert unban", "unknown"): unban_is_lost,
    (OPERATOR, "yes"): adds_an_operator,
    (OPERATOR, "no"): no_such_operator,
    (OPERATOR, "unknown"): is_not_replicated("operator", "remove", "anna"),
    ("ca rotate", "yes"): prepares_a_root,
    ("ca rotate", "no"): step_is_too_early,
    ("ca rotate", "unknown"): is_not_replicated("ca", "rotate", "prepare"),
    ("login", "yes"): logs_in,
    ("login", "no"): credential_is_wrong,
    ("logout", "yes"): logs_out,
    ("logout", "no"): is_not_logged_in,
}
