"""The start of a proxy: the order of its processes does not matter, and a rejected snapshot leaves no trace."""

from __future__ import annotations

import json
import re
from contextlib import ExitStack
from functools import partial

import attrs
import pytest

from meshd.app.proxy.sidecar import SidecarRole
from meshd.app.proxy.start import open_proxy
from meshd.app.settings import Logging, ServiceBind, SidecarSettings
from meshd.errors import ConfigError, StartError
from meshd.net.address import Address
from meshd.protocol.snapshot.listener import Listener
from meshd.protocol.snapshot.root import ProcessSettings
from tests.support.builders.resources import resource
from tests.support.fakes.process import memory_dependencies
from tests.support.system.http import get
from tests.support.system.programs import finished, running_control, until
from tests.support.system.programs import running_forked as running

EXPIRY = "meshd_cert_expiry_timestamp_seconds"
ANY_PORT = "127.0.0.1:0"
STRICT = """
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: default, namespace: istio-system}
spec: {mtls: {mode: STRICT}}
"""


def without_numbers(text: str) -> str:
    """Ports, times and versions differ between two runs."""
    return re.sub(r"[0-9a-f]{12,}|\d+", "N", text)


def observe_sidecar(home, *, is_control_first: bool) -> dict[str, object]:
    """The metrics, problems and reports of a sidecar that has something to report from its first moment."""
    ports = ("--inbound", "--outbound", "--admin", "--stats", "--health")
    flags = [part for flag in ports for part in (flag, ANY_PORT)]
    command = ("sidecar", "--service", "shop", "--upstream", ":1", "--limit", "dns-questions=5", *flags)
    home.mkdir()
    with ExitStack() as programs:
        if is_control_first:
            programs.enter_context(running_control(home, config=STRICT))
        sidecar = programs.enter_context(running(home, *command))
        admin = sidecar.wait_for(r"INFO ready .* admin=(\S+)")[1]
        if not is_control_first:
            programs.enter_context(running_control(home, config=STRICT))
        until(lambda: "SYNCED" in finished(home, "proxy-status")[1])

        def check() -> str:
            report = finished(home, "check")[1]
            return report if "--limit dns-questions" in report and "no application listens" in report else ""

        report = until(check, "the reports of the sidecar")
        lines = get(f"http://{admin}/stats/prometheus").splitlines()
        status = json.loads(get(f"http://{admin}/status"))
        (expiry,) = (float(line.split()[1]) for line in lines if line.startswith(EXPIRY))
        assert expiry == status["agent"]["certificate_expiry"]
        return {
            "metrics": {without_numbers(line) for line in lines},
            "check": without_numbers(report.replace(str(home), "HOME")).splitlines(),
            "proxy-status": without_numbers(finished(home, "proxy-status", "-o", "json")[1]).splitlines(),
            "status": (status["was_ready"], status["identity"], status["certificates"]),
        }


@pytest.mark.slow
def test_a_sidecar_is_the_same_if_its_control_plane_starts_last(tmp_path):
    first = observe_sidecar(tmp_path / "first", is_control_first=True)
    last = observe_sidecar(tmp_path / "last", is_control_first=False)
    assert last == first


@pytest.fixture
def settings(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("MESHD_RUNTIME_DIR", str(tmp_path / "run"))
    bind = ServiceBind("db", 5432, Address("127.0.0.1", 5432))
    return SidecarSettings(upstream=Address("127.0.0.1", 8080), binds=(bind,), logging=Logging(access_log="off"))


async def test_a_sidecar_without_a_certificate_has_no_metric_for_its_expiry(settings):
    """The alert for expiring certificates would fire for the value 0."""
    with open_proxy(settings, memory_dependencies(), partial(SidecarRole, settings)) as proxy:
        assert f"\n{EXPIRY}" not in b"".join(proxy.parts.engine.deps.registry.render()).decode()


async def test_a_rejected_snapshot_changes_nothing(settings, caplog):
    deps = memory_dependencies()
    with open_proxy(settings, deps, partial(SidecarRole, settings)) as proxy:
        engine = proxy.parts.engine
        before = engine.config
        withheld = ProcessSettings(unready_reason="its Rollout holds it")
        accepted = attrs.evolve(proxy.source.plain, version="2", process=withheld)
        same_port = Listener("virtualOutbound", 15001, "outbound", ())
        caplog.clear()

        with pytest.raises(ConfigError):
            proxy.parts.applier.apply(attrs.evolve(accepted, listeners=(*accepted.listeners, same_port)))
        assert engine.config is before
        assert proxy.readiness.withheld_reason() == ""
        assert caplog.messages == []

        proxy.parts.applier.apply(accepted)
        assert proxy.readiness.withheld_reason() == "its Rollout holds it"
        assert "the mesh has no service db" in caplog.text


async def test_the_error_at_the_start_names_only_the_unreadable_file(settings, tmp_path, caplog):
    config = tmp_path / "mesh"
    config.mkdir()
    (config / "login.yaml").write_text("kind: Password\nspec: {users: [\n")
    route = "{hosts: [a.test], http: [{route: [{destination: {host: a.test}}]}]}"
    (config / "route.yaml").write_text(resource("VirtualService", "a", route))
    settings = attrs.evolve(settings, config=(config,))
    with (
        pytest.raises(StartError) as caught,
        open_proxy(settings, memory_dependencies(), partial(SidecarRole, settings)),
    ):
        pass
    assert "login.yaml" in str(caught.value)
    assert "not published yet" not in str(caught.value) + caplog.text
