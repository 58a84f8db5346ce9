"""Failures stay isolated in the tasks of ``--workers``, ``--envoy`` and Kubernetes."""

from functools import partial

import pytest
import trio

from meshd.app.control.program import ControlPlane
from meshd.app.control.settings import ControlSettings
from meshd.app.settings import ListenAddress
from meshd.control.kubernetes.admission.service_name import ServiceAddress
from tests.support.fakes import bugs
from tests.support.fakes.objects import FakeCluster
from tests.support.fakes.process import memory_dependencies
from tests.support.servers.envoy import envoy_path
from tests.support.system.http import get
from tests.support.system.programs import NO_SERVERS, answering, gateway_port, needs_linux, replace_file, running, until

pytestmark = [pytest.mark.slow, needs_linux]


def fail_tasks(gateway, pid, kinds):
    replace_file(file := gateway.home / f"bugs-{pid}", kinds)
    until(lambda: not file.exists() or gateway.process.poll() is not None)


@pytest.mark.parametrize("mode", [pytest.param("workers", marks=pytest.mark.long), "envoy"])
@pytest.mark.usefixtures("expected_restarts")
def test_a_supervisor_survives_a_bug_in_each_task(tmp_path, mode, expected_bugs):
    config = tmp_path / "ingress.yaml"
    config.write_text(answering(8080, "before"))
    flags = ("--envoy", envoy_path()) if mode == "envoy" else ("--workers", "2")
    arguments = ("gateway", "--config", str(config), "--port", "8080=127.0.0.1:0", *NO_SERVERS, *flags)
    with running(tmp_path, *arguments, python=("-P", bugs.__file__)) as gateway:
        url = f"http://127.0.0.1:{gateway_port(gateway)}/"
        if mode == "workers":
            fail_tasks(gateway, gateway.wait_for(r"worker with the PID (\d+)")[1], "Worker._ Problems.")
        fail_tasks(gateway, gateway.process.pid, "Worker Envoy RateLimit CertificateCheck")
        assert gateway.process.poll() is None, gateway.text
        replace_file(config, answering(8080, "after"))
        until(lambda: get(url) == "after", ignoring=OSError)
        assert gateway.stop() == 0
    assert expected_bugs().count(", job (") == gateway.text.count("raised in") >= 7
    assert "a new process replaces it" in gateway.text


async def monitor(task_status):
    task_status.started()
    await trio.sleep_forever()


async def watch_secrets(watch, resource, *arguments, **options):
    if resource.name != "secrets":
        await trio.sleep_forever()
    await watch(resource, *arguments, **options)


async def test_a_control_plane_in_kubernetes_starts_each_task_again(
    tmp_path, monkeypatch, autojump_clock, nursery, expected_bugs
):
    cluster, spared = FakeCluster(), bugs.waiting_tasks()
    cluster.monitor, cluster.types = monitor, {"networking.istio.io": ("virtualservices", "VirtualService")}
    cluster.watch = partial(watch_secrets, cluster.watch)
    monkeypatch.setattr("meshd.control.sources.kubernetes.source.ApiServer", lambda *_: cluster)
    settings = ControlSettings(
        store=cluster.install(monkeypatch, tmp_path),
        state=tmp_path / "state",
        state_secret=ServiceAddress("mesh", "state"),
        webhooks=ListenAddress.default("127.0.0.1", 15017),
        advertise_locally=False,
    )
    control = ControlPlane(settings)
    nursery.start_soon(control.run, memory_dependencies())
    # At this time no task is due, so all of them wait.
    await trio.sleep(5.123)
    kinds = bugs.waiting_tasks().keys() - spared
    for kind in sorted(kinds):
        await bugs.fail_task(kind)
        await trio.sleep(1)
        assert expected_bugs().count("raise Injected") == 1, kind
    await trio.sleep(40.001)
    assert {"StatusWriter.run", "_Watchers._follow"} <= kinds <= bugs.waiting_tasks().keys()
    assert await control.components.authority.agreement.settle(lambda: "agreed") == "agreed"
    assert not control.pipeline.unready_reason()
