"""A real control plane posts to a webhook with HTTPS, and shows its URL nowhere."""

import json
import logging
import re
import ssl
import tarfile

import pytest
import trustme

from meshd.testing import Mesh
from tests.support.builders.resources import resource
from tests.support.system.http import Handler, ThreadedServer, application, fetch, get
from tests.support.system.ports import free_port
from tests.support.system.programs import FREE_PORTS, control_arguments, finished, replace_file, running, until

pytestmark = pytest.mark.slow
SECRET = "xoxhook"


@pytest.fixture
def webhook(tmp_path):
    class Hook(Handler):
        def do_POST(self):
            self.server.texts.append(json.loads(self.read_body())["text"])
            self.reply(self.server.status, f"no webhook {self.path}".encode())

    authority, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    with ThreadedServer(Hook, tls=context) as server:
        server.texts, server.status = [], 200
        yield server


def test_the_test_message(tmp_path, webhook):
    (tmp_path / "url").write_text(f"{webhook.url}/hooks/{SECRET}\n")
    with running(tmp_path, *control_arguments(tmp_path), "--notify-file=url", "--notify-ca=ca.pem") as control:
        control.wait_for("INFO serving")
        assert finished(tmp_path, "notify", "test") == (0, "meshd: the receiver has accepted the test message\n")
        assert [text.partition("\n")[0] for text in webhook.texts] == ["meshd: Test message"]
        trustme.CA().cert_pem.write_to_path(tmp_path / "ca.pem")
        code, text = finished(tmp_path, "notify", "test")
        assert (code, "did not prove its identity" in text, SECRET in text) == (1, True, False), text


def test_without_a_webhook(tmp_path):
    with running(tmp_path, *control_arguments(tmp_path)) as control:
        control.wait_for("INFO serving")
        code, text = finished(tmp_path, "notify", "test")
        assert (code, "start it with --notify" in text) == (1, True), text


@pytest.mark.parametrize(
    "flag",
    [
        f"--notify=chat.test/{SECRET}",
        f"--notify=https://chat.test:{SECRET}/",
        f"--notify=https://anna:a@chat.test/{SECRET}",
        f"--notify=https://chat.test/{SECRET} a",
        f"--notify-file=https://chat.test/{SECRET}",
    ],
)
def test_an_invalid_url_is_not_repeated(tmp_path, flag):
    code, text = finished(tmp_path, *control_arguments(tmp_path), flag)
    assert (code, "expected" in text, SECRET in text) == (2, True, False), text


@pytest.mark.long
@pytest.mark.timeout(300)
def test_a_failed_rollout_waits_for_a_receiver_that_fails(tmp_path, webhook):
    webhook.status, outbound = 404, free_port()
    flags = (f"--notify={webhook.url}/hooks/{SECRET}", "--notify-ca=ca.pem", "--log-level=debug")
    sidecar = ("sidecar", "--service=shop", *FREE_PORTS, "--admin=off", "--health=off", "--stats=off")
    with (
        application() as good,
        application(status=500) as bad,
        running(tmp_path, *control_arguments(tmp_path), *flags) as control,
        running(tmp_path, *sidecar, f"--upstream=:{good.server_port}", "--version=v1", f"--outbound=:{outbound}") as v1,
        running(tmp_path, *sidecar, f"--upstream=:{bad.server_port}", "--version=v2") as v2,
    ):
        for proxy in (v1, v2):
            proxy.wait_for("INFO ready")
        replace_file(tmp_path / "store/rollout.yaml", resource("Rollout", "shop", "{stable: v1, steps: [50]}"))
        until(lambda: fetch("http://shop/", proxy=f"127.0.0.1:{outbound}") and "rolled back" in control.text)
        control.wait_for("a notification was not delivered")
        until(lambda: "responded with status 404" in finished(tmp_path, "check")[1])
        console = re.search(r"console=(\S+)", control.text)[1]
        assert finished(tmp_path, "bug-report", "--file=report.tar.gz")[0] == 0
        with tarfile.open(tmp_path / "report.tar.gz") as archive:
            shown = [archive.extractfile(member).read().decode() for member in archive]
        shown += [finished(tmp_path, *command)[1] for command in (("check",), ("notify", "test"))]
        shown += [get(f"{console}/metrics"), control.text, next(tmp_path.rglob("notifications/*.json")).read_text()]
        assert not [text for text in shown if SECRET in text]

        webhook.status = 200
        control.wait_for("a notification was delivered")
        assert "meshd: Rollout failed\n```\nRollout default/shop: v2 was rolled back to v1: " in webhook.texts[-1]
        until(lambda: "not delivered" not in finished(tmp_path, "check")[1])


async def test_an_incident_has_a_gauge_and_two_log_lines(mesh: Mesh, caplog):
    caplog.set_level(logging.INFO)
    components = mesh.control.components

    async def gauges_after(seconds):
        for _ in range(2 * seconds):
            await mesh.call("web", "GET http://stock/")
            await mesh.sleep(0.5)
        await components.check_metrics.update()
        return re.findall(r"(?m)^meshd_control_incident(.*)", b"".join(components.registry.render()).decode())

    await mesh.service("stock", [200] * 80 + [500] * 80 + [200])
    await mesh.service("web")
    assert await gauges_after(40) == []
    assert await gauges_after(40) == ['{destination_service="stock.default.svc.cluster.local"} 1']
    assert await gauges_after(90) == []
    assert re.findall(r"an incident has (\w+)", caplog.text) == ["begun", "ended"]
