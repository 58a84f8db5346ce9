"""The manual's filter for API keys in the Debian package's gateway, under a real systemd."""

from __future__ import annotations

import sys

import pytest

from meshd import __version__
from tests.support.system.debian import REASON_AGAINST_SYSTEMD, boot
from tests.support.system.key_filter import ADAPTER, MARKS, SCENARIO, manual_steps, write_files
from tests.support.system.programs import answering

pytestmark = [
    *MARKS,
    pytest.mark.skipif(bool(REASON_AGAINST_SYSTEMD), reason=REASON_AGAINST_SYSTEMD),
    pytest.mark.undisturbed(reason="systemd owns the processes, and the scenario disturbs them"),
]
PREPARATION = """
sudo() { "$@"; }
dpkg --force-unsafe-io --install /run/test/first.deb >&2
systemctl daemon-reload
install -m 644 shop.yaml /etc/meshd/gateway/
systemctl enable --now meshd-gateway.socket meshd-gateway
"""


def test_the_filter_survives_reloads_and_outages(tmp_path):
    write_files(tmp_path, "127.0.0.1", "systemd")
    (tmp_path / "shop.yaml").write_text(answering(80))
    (tmp_path / "keys.yaml").write_text(ADAPTER)
    steps = [
        f"cd {tmp_path}",
        PREPARATION,
        manual_steps("Install a filter", "systemd")[0].replace("plans.py", "keys.py"),
        "cp -a adapters/lib /etc/meshd/adapters/",
        *manual_steps("Add a password", "systemd"),
        "install -m 644 keys.yaml /etc/meshd/gateway/",
        f"{SCENARIO} http://127.0.0.1 /etc/meshd/adapters/keys.py",
        "systemctl stop meshd-gateway.socket meshd-gateway",
        "systemctl show --value --property Result meshd-gateway",
    ]
    (*_, figures, result), logs = boot(tmp_path, "\n".join(steps), first=__version__)
    assert result == "success", logs
    sys.stdout.write(figures)
