"""The flags and variables of a sidecar become its settings."""

from __future__ import annotations

from typing import Any

import pytest
import typer

from meshd.app.settings import GatewaySettings, ListenAddress, SidecarSettings
from meshd.cli.commands import build_application
from meshd.cli.options.shared import ProxyFlags
from meshd.net.address import Address
from tests.support.system.commands import invoke

app = build_application()


def test_the_port_offset_moves_each_default_port() -> None:
    found = ProxyFlags(port_offset=1000).apply_to(SidecarSettings())
    ports = (found.inbound, found.outbound, found.admin, found.health, found.stats)
    assert [str(each.address) for each in ports] == [":16006", "127.0.0.1:16001", "127.0.0.1:16000", ":16021", ":16090"]
    assert all(each.fixed and not each.explicit for each in ports)
    assert found.dns is None
    assert ProxyFlags(port_offset=2000).apply_to(GatewaySettings()).stats.address == Address("", 17090)


def test_an_address_has_priority_over_the_port_offset() -> None:
    given, off = ListenAddress(Address("", 15006), explicit=True), ListenAddress(None, explicit=True)
    found = ProxyFlags(port_offset=1000, admin=given, stats=off).apply_to(SidecarSettings(inbound=given))
    assert (found.inbound, found.admin, found.stats) == (given, given, off)
    assert found.health.address == Address("", 16021)


def test_the_port_offset_0_keeps_the_default_ports_fixed() -> None:
    assert ProxyFlags(port_offset=0).apply_to(SidecarSettings()).inbound == ListenAddress(
        Address("", 15006), fixed=True
    )
    assert not ProxyFlags().apply_to(SidecarSettings()).inbound.fixed


@pytest.mark.parametrize("text", ["-1000", "5", "99", "50001", "1e3", "many", "9" * 5000], ids=lambda text: text[:8])
def test_a_port_offset_outside_of_the_range_is_refused(text: str) -> None:
    result = invoke("sidecar", "--upstream", ":1", env={"MESHD_SIDECAR_PORT_OFFSET": text})
    assert result.exit_code == 2
    assert "expected 0, or a number from 100 to 50000" in result.output


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize("name", ["sidecar", "run"])
def test_each_bind_can_have_its_own_variable(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    group: Any = typer.main.get_command(app)
    prefix = f"MESHD_{name.upper()}"

    def hosts(*flags: str) -> list[str]:
        arguments = [*flags, "program"] if name == "run" else list(flags)
        context = group.commands[name].make_context(name, arguments, auto_envvar_prefix=prefix)
        return [each.host for each in context.params["bind"] or ()]

    assert hosts() == []
    monkeypatch.setenv(f"{prefix}_BIND_RATINGS", "ratings:80=:9002")
    monkeypatch.setenv(f"{prefix}_BIND_DB", "db:5432=:15432")
    monkeypatch.setenv(f"{prefix}_BIND_EMPTY", "")
    assert hosts() == ["db", "ratings"]
    monkeypatch.setenv(f"{prefix}_BIND", "shop:80=:9000 orders:80=:9001")
    assert hosts() == ["shop", "orders", "db", "ratings"]
    assert hosts("--bind", "cache:6379=:16379") == ["cache"]


@pytest.mark.parametrize(
    ("value", "message"), [("db", "MESHD_SIDECAR_BIND_DB: 'db' is not valid"), ("db:1=:3", "db:1 is given twice")]
)
def test_a_mistake_in_the_variable_of_a_bind_is_explained(value: str, message: str) -> None:
    variables = {"MESHD_SIDECAR_BIND": "db:1=:2", "MESHD_SIDECAR_BIND_DB": value}
    result = invoke("sidecar", "--upstream", ":1", env=variables)
    assert result.exit_code == 2
    assert message in result.output
