"""Which requests are changes, and which failures leave their result unknown."""

import json
import re
from pathlib import Path

import pytest

from meshd.cli.clients import changes, control
from meshd.cli.clients.logins import Login, store_login
from meshd.control import discovery
from meshd.errors import StartError
from meshd.net.clients.service import ServiceError, UntrustedServerError

NO_CHANGES = {
    *("recall", "page", "requests", "traffic", "explain", "describe", "configuration", "objects", "history", "wait"),
    *("guard", "quotas", "notifications/test"),
}
LOGIN = Login("https://mesh.test:15012", "cluster.local", "", "secret")


def test_each_post_of_the_api_is_classified():
    page = (Path(__file__).parents[3] / "docs/reference/control-api.md").read_text("utf-8")
    assert set(re.findall(r"`POST /v1/([\w/-]+)`", page)) == {*changes.CHANGES, *NO_CHANGES}


def test_dry_runs_and_lists_are_no_changes():
    service = control.api_service(LOGIN)
    assert changes.is_change(service, "apply", b'{"dry_run": false}')
    assert not changes.is_change(service, "apply", b'{"dry_run": true}')
    assert not changes.is_change(service, "tokens", None)


def response(status, code=""):
    return ServiceError("it", "failed", status=status, body=json.dumps({"code": code}).encode() if code else b"")


@pytest.mark.parametrize(
    ("error", "is_lost"),
    [
        (ServiceError("it", "did not respond"), True),
        (ServiceError("it", "did not respond", unsent=True), False),
        (UntrustedServerError("it", "did not prove its identity"), False),
        (response(200), True),
        (response(400, "conflict"), False),
        (response(400, "uncertain"), True),
        (response(403), False),
        (response(500), True),
        # A load balancer sends no code, and may have passed the request on.
        (response(503), True),
        (response(503, "not_ready"), False),
        (response(503, "not_agreed"), True),
        (response(504), True),
    ],
)
def test_which_failures_may_follow_the_change(error, is_lost):
    assert changes.is_outcome_lost(error) == is_lost


@pytest.mark.parametrize(("is_made", "exit_code"), [(True, 4), (False, 69)])
def test_a_control_plane_that_stops_between_two_requests(is_made, exit_code):
    with pytest.raises(StartError) as raised, changes.after_change(is_made, "the site is stored"):
        control.resolve_control_plane("", fallback_hint="")
    assert raised.value.exit_code == exit_code


def test_a_command_keeps_its_mesh_when_the_control_plane_stops(tmp_path):
    store_login(LOGIN)
    own = discovery.make_descriptor("https://127.0.0.1:1", "cluster.local", "", "secret")
    discovery.write(tmp_path / "home", own)
    assert changes.login_url(control.resolve_control_plane("", fallback_hint="")) == ""
    discovery.remove(tmp_path / "home", own)
    with pytest.raises(StartError, match="no running control plane"):
        control.resolve_control_plane("", fallback_hint="")
