"""The real fail2ban with the files of the manual, and without the machine's own jails and firewall actions."""

from __future__ import annotations

import re
import shutil
import subprocess

import pytest

from tests.security.recipes.manual import saved
from tests.security.recipes.servers import gateway, routes, service_entry
from tests.security.recipes.spellings import OFFICE, VISITOR, Request, send
from tests.support.servers.web import find
from tests.support.system.http import application
from tests.support.system.pages import example, read_page
from tests.support.system.programs import NO_SERVERS, needs_linux, output_of, until

pytestmark = [pytest.mark.slow, needs_linux]

PAGE = "security/fail2ban.md"


def configure(home, local):
    """The command of a client."""
    program, config = find("fail2ban-client"), home / "fail2ban"
    shutil.copytree("/etc/fail2ban", config, ignore=shutil.ignore_patterns("*.d", "*.local"))
    for name in ("jail.d/meshd.conf", "action.d/meshd.conf"):
        (config / name).parent.mkdir()
        (config / name).write_text(local(saved(PAGE, name)))
    files = f"logtarget = {home}/fail2ban.log\nsocket = {home}/socket\npidfile = {home}/pid\ndbfile = :memory:\n"
    (config / "fail2ban.local").write_text(f"[DEFAULT]\n{files}")
    return [program, "-c", str(config)]


@pytest.mark.parametrize("waits", [False, pytest.param(True, marks=pytest.mark.long)])
def test_bans_the_visitor_and_not_the_address_that_it_names(tmp_path_factory, waits):
    home = tmp_path_factory.mktemp("ban")

    def local(text):
        return re.sub("/etc/meshd/lists|/var/lib/meshd", str(home), text).replace("sudo -u meshd ", "")

    client, banned = configure(home, local), home / "attackers.txt"

    def is_unbanned():
        """The requests that were sent before the gateway knew the ban may have queued another one."""
        output_of([*client, "unban", VISITOR])
        return banned.read_text() == "# fail2ban\n"

    output_of(local(re.search(r"```sh example\n(.*?)```", read_page(PAGE), re.DOTALL)[1]), shell=True)
    guess = Request(f"/{OFFICE}", (("x-forwarded-for", OFFICE), ("user-agent", OFFICE)))
    with application(text="wrong password", status=401) as app:
        config = local(example(PAGE, "AccessList")) + routes(["app"]) + service_entry("app.test", app.server_port)
        with (
            gateway(home, config, *NO_SERVERS, "--workers=1", "--drain-timeout=0") as port,
            # The log has UTC, whatever the machine's time zone is.
            subprocess.Popen([*client, "-f", "start"], env={"TZ": "JST-9", "PATH": "/usr/bin:/bin"}) as server,
        ):
            try:
                assert {send(port, guess, "app") for _ in range(10)} == {"wrong password"}
                until(lambda: server.poll() is not None or VISITOR in banned.read_text())
                assert server.poll() is None
                until(lambda: send(port, guess, "app") != "wrong password")
                assert send(port, Request("/", source=OFFICE), "app") == "wrong password"
                output_of([*client, "set", "meshd", "maxretry", "1000"])
                until(is_unbanned)
                if waits:
                    until(lambda: is_unbanned() and send(port, guess, "app") == "wrong password")
            finally:
                server.terminate()
