"""Lists the certificates of a gateway's servers for the admin interface. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from meshd.certs.spiffe.svid import utc_text
from meshd.certs.tls.pinning import leaf_of
from meshd.certs.x509.parser import certificates_of, leaf_first
from meshd.errors import IdentityError
from meshd.protocol.snapshot.root import Snapshot


def certificate_rows(
    snapshot: Snapshot, chain_of: Callable[[str], str], now: float, problem_of: Callable[[str], str] = lambda _: ""
) -> Iterator[dict[str, object]]:
    """One row for each certificate of a server in this configuration.

    Args:
        snapshot: The configuration.
        chain_of: Returns the PEM text for a name, or "".
        now: Seconds since the epoch.
        problem_of: Returns why TLS with a certificate cannot work, or "".
    """
    for name in snapshot.served_certificates:
        try:
            chain = certificates_of(leaf_first(chain_of(name)))
        except (IdentityError, ValueError):
            chain = []
        if not chain:
            yield {"secret": name, "error": "the secret is missing or contains no certificate"}
            continue
        text, leaf = chain[0]
        yield {
            "secret": name,
            "hosts": list(leaf_of(text).hosts),
            "not_before": utc_text(leaf.not_before),
            "not_after": utc_text(leaf.not_after),
            "seconds_left": round(leaf.not_after - now),
            # Only certificates, because the same file may contain a key.
            "chain_pem": "\n".join([*(each for each, _ in chain), ""]),
            **({"problem": problem} if (problem := problem_of(name)) else {}),
        }
