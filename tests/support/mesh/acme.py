"""A mesh whose control plane has an automatic certificate."""

from __future__ import annotations

import attrs

from meshd.app.control.program import ControlPlane
from meshd.app.settings import AcmeSettings
from meshd.certs.acme.records import CertificateRecord, IssuedCertificate
from meshd.certs.acme.storage import StateFiles
from meshd.testing import Mesh


async def restart_with_certificate(mesh: Mesh, ca) -> None:
    """The control plane gets ``--acme`` with an authority that is down, and a stored certificate for the site."""
    acme, now = AcmeSettings("a@example.com", "https://ca.test/directory"), mesh.wall_clock()
    leaf = ca.issue(dns=["shop.test"], not_before=now - 60)
    issued = IssuedCertificate(leaf.chain_pem, leaf.key_pem, now, now + 9e6, renew_at=now + 6e6)
    files = StateFiles(mesh.control.state, acme.directory)
    files.prepare()
    files.write(CertificateRecord("shop.test", issued))
    settings = attrs.evolve(mesh.control.program.settings, acme=acme)
    mesh.control._make = lambda: ControlPlane(settings, mesh.store)
    await mesh.control.restart()
