"""Scraping with mutual TLS: the secure metrics ports of a proxy, and the certificate files for a scraper beside it."""

from __future__ import annotations

import logging
from functools import partial
from pathlib import Path
from typing import Final

import trio

from meshd.certs.spiffe.id import SpiffeId
from meshd.certs.spiffe.svid import Identity, IdentitySource
from meshd.disk import files
from meshd.errors import IdentityError
from meshd.net.abc import Connection
from meshd.net.log_limit import ProblemLog
from meshd.net.writes import STATE_WRITES
from meshd.protocol.messages.scraping import OUTPUT_CERTS, SECURE_MERGED_PORT, SECURE_PORT, ScrapingSettings
from meshd.protocol.snapshot.listener import DownstreamTls
from meshd.proxy.admin.server import STATS, Action, Audience, PageServer
from meshd.proxy.engine import Engine

logger = logging.getLogger(__name__)

CHECK_INTERVAL: Final = 1.0
"""Seconds between checks for a new certificate."""
FIRST_CHECK_INTERVAL: Final = 0.05
"""The scraper's container starts as soon as the proxy is ready, and reads the files at once."""


def secure_servers(engine: Engine, identities: IdentitySource, own: Action, merged: Action) -> dict[str, PageServer]:
    """The servers for workloads of the proxy's trust domain, by variable.

    ``own`` has the proxy's metrics, and ``merged`` also those of the application.
    """
    deps = engine.deps

    async def handshake(connection: Connection) -> Connection:
        if identities.current is None:
            raise IdentityError("the proxy has no certificate yet")
        tls = DownstreamTls(trust_domains=(SpiffeId.parse(identities.current.spiffe_id).trust_domain,))
        with trio.move_on_after(deps.limits.handshake_timeout):
            return await deps.tls.accept(connection, tls, "")
        raise IdentityError("the TLS handshake did not finish in time")

    servers = {
        SECURE_PORT: PageServer({STATS: own}, deps.timers, handshake=handshake),
        SECURE_MERGED_PORT: PageServer({STATS: merged, "/metrics": merged}, deps.timers, handshake=handshake),
    }
    for server in servers.values():
        # A client has shown its certificate, so its address does not matter.
        server.audience = Audience(open_host="")
    return servers


async def output_certificates(settings: ScrapingSettings, identities: IdentitySource) -> None:
    """Keep the proxy's certificate, key and roots in the directory, until cancelled."""
    problems = ProblemLog(logger, f"{OUTPUT_CERTS} gets no certificate; it must be a writable directory")
    written: Identity | None = None

    def write(identity: Identity) -> None:
        nonlocal written
        try:
            _write(identity, Path(settings.certificate_directory), 0o644 if settings.is_in_pod else 0o600)
        except OSError as error:
            problems.set(f"{settings.certificate_directory}: {error.strerror}")
        else:
            problems.set("")
            written = identity

    while True:
        identity = identities.current
        if identity is not None and identity is not written:
            STATE_WRITES.submit(write, partial(write, identity))
        await trio.sleep(FIRST_CHECK_INTERVAL if identity is None else CHECK_INTERVAL)


def _write(identity: Identity, directory: Path, mode: int) -> None:
    texts = {"root-cert.pem": identity.bundle_pem, "key.pem": identity.key_pem, "cert-chain.pem": identity.chain_pem}
    directory.mkdir(parents=True, exist_ok=True)
    temporaries: dict[str, Path] = {}
    try:
        # All files are written first, so that a full disk cannot leave a new key beside an old certificate.
        for name, text in texts.items():
            temporaries[name] = files.write_temporary(directory / name, text.encode(), flush=False)
            temporaries[name].chmod(mode)
        for name, temporary in temporaries.items():
            temporary.replace(directory / name)
    finally:
        for temporary in temporaries.values():
            temporary.unlink(missing_ok=True)
