"""The files of an installed control plane, for backups."""

from __future__ import annotations

from functools import cache

from meshd.app.control.backup.create import Installation
from meshd.app.control.backup.location import Location
from meshd.certs.x509.ca_keys import make_root


@cache
def ca_files(name):
    root = make_root(name, 1_700_000_000)
    certificate = root.certificate_pem.encode()
    return {"ca/key.pem": root.key_pem.encode(), "ca/root.pem": certificate, "signing-root.pem": certificate}


def install(root, ca="", files=()):
    """A machine with systemd below a directory."""
    state = {f"var/control/{name}": data for name, data in ca_files(ca).items()} if ca else {}
    (root / "etc/meshd/store").mkdir(parents=True)
    for name, data in {**state, **dict(files)}.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(data)
    return Installation(root / "var/control", Location(root / "etc/meshd/store"), root)
