"""The console's pages that judge, in a browser and with a real mesh."""

import json
import re

from meshd.config.documents.publish import CertificateFiles
from tests.support.builders.resources import joined, resource
from tests.support.builders.sites import Store
from tests.support.results.judges import (
    DENY_ALL,
    SCRIPT,
    SITE,
    URL,
    console_of,
    hang,
    send_request,
    start_mesh,
)
from tests.support.system.browser import chromium
from tests.support.system.http import fetch
from tests.support.system.programs import ONLY_ADMIN, running_control, running_forked, until

PAGE_TIMEOUT_MS = 30_000
MISSING_SERVICE = resource("VirtualService", "shop", "{hosts: [shop], http: [{route: [{destination: {host: no}}]}]}")
SERVICE = resource("Service", "web", "{ports: [{name: http, port: 80}]}")


def look(trial, console, place, *, credential="", browser=None):
    """The page shows the words of the cell, and has the look of an unknown result only in that column."""
    page = (browser or trial.enter(chromium())).new_page()
    page.set_default_timeout(PAGE_TIMEOUT_MS)
    page.goto(f"{console}/#/{place}")
    if credential:
        page.get_by_label("credential").fill(credential)
        page.get_by_role("button", name="Log in").click()
    words = trial.cell.split('"')[1]
    page.locator("main", has_text=re.compile(re.escape(words))).wait_for()
    trial.shows(page.locator("main").inner_text())
    assert bool(page.locator("main .uncertain").count()) == words.startswith("Unknown")


def page_of_mesh(place, config=SITE):
    def scenario(trial):
        control, _ = start_mesh(trial, config)
        look(trial, console_of(control), place)

    return scenario


def page_after_restart(place):
    def scenario(trial):
        # After some seconds, the proxy is known to be gone.
        browser = trial.enter(chromium())
        control, gateway = start_mesh(trial)
        hang(trial, gateway)
        control.stop()
        restarted = trial.enter(running_control(trial.home))
        look(trial, console_of(restarted), place, browser=browser)

    return scenario


def site_with_certificate(*, has_gateway, has_files):
    def scenario(trial):
        store = Store()
        files = (
            CertificateFiles(str(trial.home / "missing.pem"), str(trial.home / "missing.key")) if has_files else None
        )
        store.publish("web", "https://shop.localhost", files=files)
        control = trial.enter(running_control(trial.home, config=f"{SERVICE}\n---\n{store.text()}"))
        if has_gateway:
            ports = ("--port", "80=127.0.0.1:0", "--port", "443=127.0.0.1:0")
            trial.enter(running_forked(trial.home, "gateway", *ports, *ONLY_ADMIN)).wait_for("INFO ready")
            until(lambda: '"served": {' in fetch(f"{console_of(control)}/debug/sites").text)
        look(trial, console_of(control), "sites")

    return scenario


def page_of_request(*, is_sent, hangs=False):
    def scenario(trial):
        control, gateway = start_mesh(trial)
        request = send_request(gateway) if is_sent else "abcdef"
        operator = json.loads(trial.run("operator", "add", "anna", "--role", "editor", "-o", "json"))
        if hangs:
            hang(trial, gateway)
        look(trial, console_of(control), f"requests/{request}", credential=operator["credential"])

    return scenario


EXPLAIN = f"explain?url={URL}"
SCENARIOS = {
    ("Overview", "yes"): page_of_mesh(""),
    ("Overview", "no"): page_of_mesh("", joined(SITE, MISSING_SERVICE)),
    ("Overview", "unknown"): page_after_restart(""),
    ("Findings", "yes"): page_of_mesh("findings"),
    ("Findings", "no"): page_of_mesh("findings", joined(SITE, MISSING_SERVICE)),
    ("Findings", "unknown"): page_after_restart("findings"),
    ("Sites", "yes"): site_with_certificate(has_gateway=True, has_files=False),
    ("Sites", "no"): site_with_certificate(has_gateway=True, has_files=True),
    ("Sites", "unknown"): site_with_certificate(has_gateway=False, has_files=True),
    ("Explain", "yes"): page_of_mesh(EXPLAIN),
    ("Explain", "no"): page_of_mesh(EXPLAIN, joined(SITE, DENY_ALL)),
    ("Explain", "unknown"): page_of_mesh(EXPLAIN, joined(SITE, SCRIPT)),
    ("Request", "yes"): page_of_request(is_sent=True),
    ("Request", "no"): page_of_request(is_sent=False),
    ("Request", "unknown"): page_of_request(is_sent=True, hangs=True),
}
