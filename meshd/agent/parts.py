"""Downloads the parts and secrets that a configuration names but does not include."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from meshd.agent.client import Channel, fill_message
from meshd.certs.spiffe.svid import SecretMaterial
from meshd.errors import ConfigError
from meshd.protocol.messages.proxy import MAX_BATCH_PARTS, SecretResponse, SecretsRequest, read
from meshd.protocol.snapshot import merkle
from meshd.protocol.snapshot.root import SecretRef
from meshd.text import format_count


async def fetch_parts(channel: Channel, digests: tuple[str, ...]) -> dict[str, bytes]:
    """Return parts by their digests; at most ``MAX_BATCH_PARTS``.

    Raises:
        ConfigError: the response contains something else.
    """
    lines = (await channel.fetch_digests("/v1/parts", digests)).split(b"\n")
    if len(lines) != len(digests) + 1 or lines[-1]:
        raise ConfigError(
            f"the response has {format_count(len(lines) - 1, 'part')}, but the request was for {len(digests)}"
        )
    parts = dict(zip(digests, lines, strict=False))
    for digest, part in parts.items():
        if merkle.digest(part) != digest:
            raise ConfigError(f"the content of the part {digest[:12]} does not match its digest")
    return parts


async def fetch_secrets(
    channel: Channel,
    refs: Sequence[SecretRef],
    applied: Mapping[str, SecretMaterial],
    fetched: dict[str, SecretMaterial],
) -> dict[str, SecretMaterial]:
    """Return secrets by name. Those that are not available in the wanted version are fetched.

    Args:
        channel: The connection to the control plane.
        refs: The wanted secrets.
        applied: The secrets of the present configuration.
        fetched: The secrets of earlier attempts. It gets each new one at once, so that an error loses none.
    """
    secrets: dict[str, SecretMaterial] = {}
    missing: list[str] = []
    for ref in refs:
        secret = applied.get(ref.name)
        if secret is None or secret.version != ref.version:
            secret = fetched.get(ref.name)
        if secret is not None and secret.version == ref.version:
            secrets[ref.name] = secret
        else:
            missing.append(ref.name)
    for name in fetched.keys() - secrets.keys():
        del fetched[name]
    done = 0
    while done < len(missing):
        names = tuple(missing[done : done + MAX_BATCH_PARTS])
        _, request = fill_message(names, SecretsRequest)
        # The response has as many of the first secrets as fit into it.
        lines = (await channel.download(b"POST", "/v1/secrets", request)).splitlines()
        if not lines:
            raise ConfigError(f"the response lacks the secret {names[0]}")
        for name, line in zip(names, lines, strict=False):
            each = read(SecretResponse, line, limit=channel.limits.max_parts, lenient=True)
            fetched[name] = SecretMaterial(name, each.version, each.certificate, each.key, each.ca, each.crl)
            done += 1
    return {ref.name: secrets.get(ref.name) or fetched[ref.name] for ref in refs}
