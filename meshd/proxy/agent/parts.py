"""Downloads the parts and secrets that a configuration names but does not include."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from urllib.parse import quote

from meshd.certs.spiffe.svid import SecretMaterial
from meshd.errors import ConfigError
from meshd.protocol.messages.proxy import SecretResponse, read
from meshd.protocol.snapshot import merkle
from meshd.protocol.snapshot.root import SecretRef
from meshd.proxy.agent.client import Channel, ControlPlaneRequest


async def fetch_parts(channel: Channel, digests: tuple[str, ...]) -> dict[str, bytes]:
    """Return parts by their digests; at most ``MAX_BATCH_PARTS``.

    Raises:
        ConfigError: the response contains something else.
    """
    lines = (await channel.fetch_digests("/v1/parts", digests)).split(b"\n")
    if len(lines) != len(digests) + 1 or lines[-1]:
        raise ConfigError(f"the response has {len(lines) - 1} parts, the request was for {len(digests)}")
    parts = dict(zip(digests, lines, strict=False))
    for digest, part in parts.items():
        if merkle.digest(part) != digest:
            raise ConfigError(f"the content of the part {digest[:12]} does not match its digest")
    return parts


async def fetch_secrets(
    channel: Channel, refs: Iterable[SecretRef], loaded: Mapping[str, SecretMaterial]
) -> dict[str, SecretMaterial]:
    """Return secrets by name. Those that are not available in the wanted version are fetched."""
    secrets: dict[str, SecretMaterial] = {}
    for ref in refs:
        cached = loaded.get(ref.name)
        if cached is not None and cached.version == ref.version:
            secrets[ref.name] = cached
            continue
        reply = await channel.request(ControlPlaneRequest(b"GET", "/v1/secrets/" + quote(ref.name, safe="")))
        secret = read(SecretResponse, reply.body, limit=channel.limits.max_message, lenient=True)
        texts = (secret.certificate, secret.key, secret.ca, secret.crl)
        secrets[ref.name] = SecretMaterial(ref.name, secret.version, *texts)
    return secrets
