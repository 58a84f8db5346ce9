"""An operator learns from ``meshd check`` that clients refuse the certificate of a gateway: processes and real sockets."""

from __future__ import annotations

import json
import re
import time
from pathlib import Path

import pytest

from meshd.units import DAYS
from tests.support.builders.pki import make_ca
from tests.support.builders.resources import gateway
from tests.support.system.http import get
from tests.support.system.ports import free_port
from tests.support.system.programs import Waiting, finished, running_control
from tests.support.system.programs import running_forked as running

pytestmark = pytest.mark.slow


def put(home: Path, kind: str, days: float) -> str:
    """Write a certificate that ends after this number of days, and return the name of its place."""
    now = time.time()
    ca = make_ca("Example Root", not_before=now - 300 * DAYS, not_after=now + 300 * DAYS)
    made = ca.issue(dns=("shop.example.com",), not_before=now - 90 * DAYS, not_after=now + days * DAYS)
    (home / "shop.crt").write_text(made.chain_pem)
    (home / "shop.key").write_text(made.key_pem)
    if kind == "file":
        return f"file {home}/shop.crt"
    values = {"tls.crt": made.chain_pem, "tls.key": made.key_pem}
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "shop", "namespace": "istio-system"}}
    (home / "store" / "secret.yaml").write_text(json.dumps({**secret, "stringData": values}))
    return "Secret istio-system/shop"


def wait_for_check(home: Path, expected: str) -> int:
    waiting = Waiting()
    while expected not in (found := finished(home, "check"))[1]:
        waiting.pause(f"{expected!r} did not come: {found[1]}")
    return found[0]


def expiry(stats: str) -> float:
    """The value of the only served certificate in the metrics of a gateway."""
    text = get(f"http://{stats}/stats/prometheus")
    (value,) = re.findall(r"^meshd_served_certificate_expiry_timestamp_seconds\{.*\} (\d+)$", text, re.MULTILINE)
    return float(value)


@pytest.mark.parametrize("kind", ["secret", "file"])
@pytest.mark.sample(1)
def test_an_expired_certificate_is_reported_until_it_is_renewed(tmp_path: Path, kind: str) -> None:
    (tmp_path / "store").mkdir()
    place = put(tmp_path, kind, days=-1)
    files = f"{{mode: SIMPLE, serverCertificate: {tmp_path}/shop.crt, privateKey: {tmp_path}/shop.key}}"
    tls = files if kind == "file" else "{mode: SIMPLE, credentialName: shop}"
    server = f"{{port: {{number: {free_port()}, name: https, protocol: HTTPS}}, hosts: [shop.example.com], tls: {tls}}}"
    with running_control(tmp_path, config=gateway(server, namespace="istio-system")):
        stats = f"127.0.0.1:{free_port()}"
        with running(tmp_path, "gateway", "--admin", "off", "--health", "off", "--stats", stats) as proxy:
            proxy.wait_for("INFO ready")
            assert wait_for_check(tmp_path, "1 of 1 server certificate has expired") == 1
            text = finished(tmp_path, "proxy-status")[1]
            assert "".join(place.split()) in "".join(text.split()), "long lines are wrapped"
            assert "it has expired" in text
            assert expiry(stats) < time.time()
            put(tmp_path, kind, days=60)
            wait_for_check(tmp_path, "1 certificate for clients outside the mesh is valid")
            assert expiry(stats) > time.time() + 59 * DAYS
            assert proxy.stop() == 0
