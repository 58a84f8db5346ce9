"""The console of a control plane that runs."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.builders.sites import Store
from tests.support.system.browser import Open
from tests.support.system.programs import finished, running

pytestmark = pytest.mark.slow

BROKEN = """
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: reviews}
spec:
  hosts: [reviews]
  http: [{route: [{destination: {host: nobody}}]}]
"""
WEB = """
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {ports: [{name: http, port: 80}]}
"""


def test_from_the_first_proxy_that_is_missing_to_an_operators_look(tmp_path: Path, look: Open) -> None:
    store, state = tmp_path / "store", ("--state", str(tmp_path / "state"))
    store.mkdir()
    (store / "reviews.yaml").write_text(BROKEN)
    sites = Store()
    sites.publish("web", "http://shop.test")
    (store / "sites.yaml").write_text(sites.text())
    (store / "web.yaml").write_text(WEB)
    flags = ("--store", str(store), *state, "--listen", "127.0.0.1:0", "--console", "127.0.0.1:0")
    with running(tmp_path, "control", *flags, "--private-console") as control:
        url = control.wait_for(r"the web console is available at=(http://\S+)/")[1]
        code, credential = finished(tmp_path, "operator", "add", "anna", "--role", "editor", *state, "-o", "json")
        assert code == 0
        page = look(at=url)
        page.get_by_text("This console is only available to operators.").wait_for()
        page.get_by_label("Operator credential").fill(credential.partition('"credential": "')[2].partition('"')[0])
        page.get_by_role("button", name="Log in").click()
        page.get_by_text("No services yet").wait_for()
        page.locator(".verdict li", has_text="the configuration has 1 error").wait_for()
        page.get_by_role("link", name="Sites").click()
        page.get_by_role("row", name="http://shop.test/ web:80 none (HTTP)").wait_for()
        page.get_by_role("link", name="Findings").click()
        page.locator(".finding", has_text="VirtualService default/reviews").first.wait_for()
        page.get_by_role("link", name="Explain").click()
        page.get_by_label("URL").fill("http://reviews/")
        page.get_by_role("button", name="Explain").click()
        page.locator(".way").wait_for()
        page.get_by_role("link", name="Requests").click()
        page.get_by_text("No requests in the last minute.").wait_for()
