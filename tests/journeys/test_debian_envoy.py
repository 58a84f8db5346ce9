"""The manual's steps for Envoy with the Debian package, under a real systemd."""

from __future__ import annotations

import pytest

from meshd import __version__
from tests.support.servers.envoy import envoy_path
from tests.support.servers.node import blocks
from tests.support.system.debian import REASON_AGAINST_SYSTEMD, boot

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(900),
    pytest.mark.skipif(bool(REASON_AGAINST_SYSTEMD), reason=REASON_AGAINST_SYSTEMD),
    pytest.mark.undisturbed(reason="systemd owns the processes, and the steps restart them"),
]
PREPARATION = """
cd /run/test
sudo() { "$@" >&2; }
call() { curl --silent --fail --retry 60 --retry-delay 1 --retry-all-errors http://127.0.0.1/ | cut -d , -f 1; }
envoys() { pgrep --count --exact envoy || true; }
dpkg --force-unsafe-io --install first.deb >&2
mkdir /etc/systemd/system/meshd-.service.d
printf '[Service]\\nTimeoutStartSec=300\\n' >/etc/systemd/system/meshd-.service.d/slow.conf
systemctl daemon-reload
python3 hello.py 8080 >/dev/null 2>&1 &
install -m 644 gateway.yaml /etc/meshd/store/
printf 'MESHD_SIDECAR_%s\\n' UPSTREAM=:8080 ENVOY=/usr/local/bin/envoy >/etc/meshd/sidecar-hello.env
systemctl enable --now meshd-control meshd-sidecar@hello meshd-gateway.socket meshd-gateway
"""
SWITCH_BACK = """
rm /etc/systemd/system/meshd-gateway.*.d/envoy.conf
systemctl daemon-reload
systemctl stop meshd-gateway
systemctl start meshd-gateway
"""
LOOK = "echo $(call) $(envoys) $(systemctl is-active meshd-gateway.socket)"


def test_a_gateway_switches_to_envoy_and_back(tmp_path):
    (switch,) = blocks("../install/systemd", "Start a gateway")
    install = f"install {envoy_path()} /usr/local/bin/envoy"
    steps = [install, PREPARATION, LOOK, switch, LOOK, "systemctl restart meshd-gateway", LOOK, SWITCH_BACK, LOOK]
    output, logs = boot(tmp_path, "\n".join(steps), first=__version__)
    assert output == ["Hello 1 active", "Hello 2 inactive", "Hello 2 inactive", "Hello 1 active"], logs
