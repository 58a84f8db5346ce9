"""Creates the parts for DNS-01 from the settings of ``--acme-dns``. This module loads dnspython."""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial
from pathlib import Path

from meshd.app.settings import AcmeDnsSettings
from meshd.certs.acme.dns.abc import DnsProvider
from meshd.certs.acme.dns.cloudflare import Cloudflare
from meshd.certs.acme.dns.command import Command
from meshd.certs.acme.dns.lookup import ZoneLookup
from meshd.certs.acme.dns.proofs import DnsProofs
from meshd.certs.acme.dns.rfc2136 import DynamicUpdates
from meshd.certs.acme.problems import DNS_PROVIDER, AcmeError
from meshd.certs.acme.storage import StateFiles
from meshd.config.model.mesh import Mesh
from meshd.config.model.secrets import value_of
from meshd.disk import bounded
from meshd.errors import describe_os_error
from meshd.net.address import Address
from meshd.net.clients.http import ClientContext
from meshd.text import NotText, read_text

SECRET_KEY = "credentials"  # noqa: S105 - the name of a field


def create_proofs(
    settings: AcmeDnsSettings, files: StateFiles, context: ClientContext, mesh: Callable[[], Mesh | None]
) -> DnsProofs:
    """Create the TXT records of a process. ``mesh`` returns its present resources."""
    credentials = partial(read_credentials, settings, mesh)
    provider: DnsProvider
    if isinstance(settings.provider, Address):
        provider = DynamicUpdates(settings.provider, credentials, context.resolver)
    elif isinstance(settings.provider, Path):
        # The other settings of meshd may contain secrets.
        environment = {name: value for name, value in os.environ.items() if not name.startswith("MESHD_")}
        provider = Command(settings.provider, credentials, environment)
    else:
        provider = Cloudflare(credentials, context)
    lookup = ZoneLookup(settings.resolver, zones=settings.zones)
    return DnsProofs(provider, lookup, files, settings.domains, settings.wait, settings.check)


def read_credentials(settings: AcmeDnsSettings, mesh: Callable[[], Mesh | None]) -> str:
    """The present credentials. They are read for each use, so that new ones need no restart.

    Raises:
        AcmeError: the file or the Secret is missing or unreadable.
    """
    if settings.secret is not None:
        present = mesh()
        secret = None if present is None else present.secrets.get(settings.secret)
        text = "" if secret is None else value_of(secret, SECRET_KEY).strip()
        if not text:
            problem = "does not exist" if secret is None else f"has no text under the key {SECRET_KEY}"
            raise AcmeError(DNS_PROVIDER, f"the Secret {'/'.join(settings.secret)} {problem}")
        return text
    if settings.credentials_file is None:
        return settings.credentials
    try:
        return read_text(bounded.read_setting(settings.credentials_file)).strip()
    except OSError as error:
        raise AcmeError(DNS_PROVIDER, f"{settings.credentials_file}: {describe_os_error(error)}") from error
    except NotText as error:
        raise AcmeError(DNS_PROVIDER, f"{settings.credentials_file}: {error}") from error
