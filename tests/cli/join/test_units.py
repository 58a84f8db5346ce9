"""The choice of the unit and its settings for `meshd join --upstream`."""

from __future__ import annotations

import pytest

from meshd.app.environment_file import parse_variables
from meshd.cli.join import units
from meshd.cli.join.units import plan_sidecar
from meshd.net.address import Address
from tests.support.system.programs import finished_forked

UPSTREAM = Address("", 8080)


def plan(namespace="default", used=(), **present):
    return plan_sidecar(namespace, "reviews", UPSTREAM, present, lambda port: port in used)


def test_the_first_sidecar_has_the_default_ports_also_beside_a_gateway():
    unit = plan(used={15000, 15021, 15090})
    assert unit.name == "meshd-sidecar@reviews"
    assert parse_variables(unit.settings) == {
        "MESHD_SIDECAR_NAMESPACE": "default",
        "MESHD_SIDECAR_SERVICE_ACCOUNT": "reviews",
        "MESHD_SIDECAR_UPSTREAM": ":8080",
    }


def test_a_further_sidecar_gets_ports_that_no_other_has():
    assert plan(shop="").offset == 1000
    assert plan(used={15006}).offset == 1000
    assert plan(used={17090}, shop="", stopped='MESHD_SIDECAR_PORT_OFFSET="1000"\n').offset == 3000


def test_a_second_join_keeps_the_settings_and_the_ports():
    old = "# mine\nMESHD_SIDECAR_UPSTREAM=:1\nMESHD_SIDECAR_PORT_OFFSET=2000"
    unit = plan(used={17001}, reviews=old, shop="")
    assert unit.settings.startswith(f"{old}\n")
    assert (unit.offset, parse_variables(unit.settings)["MESHD_SIDECAR_UPSTREAM"]) == (2000, ":8080")
    assert plan(reviews=unit.settings) == unit


def test_the_same_name_in_another_namespace_gets_its_own_unit():
    unit = plan("team", reviews=plan().settings)
    assert (unit.instance, unit.offset) == ("reviews-team", 1000)
    assert parse_variables(unit.settings)["MESHD_SIDECAR_SERVICE"] == "reviews"


@pytest.mark.slow
def test_without_the_units_the_token_is_not_sent(tmp_path):
    url = f"https://127.0.0.1:1#sha256:{'a' * 64}"
    code, text = finished_forked(tmp_path, "join", url, "token", "--upstream", ":8080")
    assert (code, "The token is still valid" in text) == (78, True), text


def test_a_machine_behind_nat_gets_a_tunnel():
    unit = plan_sidecar("default", "reviews", UPSTREAM, {}, lambda _port: False, tunnel=True)
    assert parse_variables(unit.settings)["MESHD_SIDECAR_TUNNEL"] == "true"


@pytest.mark.parametrize("file", ["gateway.env", "sidecar-reviews.env"])
def test_a_unit_gets_the_forward_proxy_of_the_command(tmp_path, monkeypatch, file):
    monkeypatch.setattr(units, "SETTINGS", tmp_path)
    monkeypatch.setattr(units, "_start", lambda *_: 1)
    monkeypatch.setenv("HTTPS_PROXY", "http://corp\\anna:a%40'b@proxy:3128")
    monkeypatch.setenv("NO_PROXY", "a.test,\n 10.0.0.0/8")
    path = tmp_path / file
    path.write_text("MINE=1")
    for _ in range(2):
        if file == "gateway.env":
            units.start_gateway()
        else:
            units.start_sidecar("default", "reviews", UPSTREAM, tunnel=True)
    variables = parse_variables(path.read_text())
    assert (variables["MINE"], variables["NO_PROXY"]) == ("1", "a.test,10.0.0.0/8")
    assert variables["HTTPS_PROXY"] == "http://corp%5Canna:a%40%27b@proxy:3128"
    assert (path.read_text().count("HTTPS_PROXY"), path.stat().st_mode & 0o777) == (1, 0o600)
