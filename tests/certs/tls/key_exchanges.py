"""Prints the key exchange of some handshakes. It needs only meshd and ``openssl``, so it also runs inside the image."""

import re
import ssl
import subprocess
import time
from contextlib import suppress
from types import SimpleNamespace

import trio

from meshd.certs.spiffe.svid import Identity
from meshd.certs.tls.contexts import TlsContexts
from meshd.errors import MeshdError
from meshd.net.memory import memory_pair
from meshd.protocol.snapshot.listener import DownstreamTls
from meshd.proxy.tls.handshakes import TlsKeys, accept

SPIFFE_ID = "spiffe://cluster.local/ns/default/sa/web"
GROUPS = {23: "P-256", 24: "P-384", 29: "X25519", 4588: "X25519MLKEM768"}
KEY_SHARE = 51


def make_keys() -> TlsKeys:
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout - -subj /O=mesh"
    for extension in (f"subjectAltName=URI:{SPIFFE_ID}", "basicConstraints=CA:FALSE", "keyUsage=digitalSignature"):
        command += f" -addext {extension}"
    output = subprocess.run(command.split(), check=True, capture_output=True, text=True).stdout
    key, certificate = re.findall(r"(?s)-----BEGIN.*?-----END.*?\n", output)
    source = SimpleNamespace(current=Identity(SPIFFE_ID, certificate, key, certificate, 0.0, time.time() + 3600, "1"))
    secret = SimpleNamespace(certificate_pem=certificate, key_pem=key)
    return TlsKeys(TlsContexts(source, wall_clock=time.time), source, {"web": secret}, read_file=str)


def read_group(server_hello: bytes) -> str:
    """RFC 8446, section 4.1.3."""
    offset = 44 + server_hello[43] + 5
    while int.from_bytes(server_hello[offset : offset + 2]) != KEY_SHARE:
        offset += 4 + int.from_bytes(server_hello[offset + 2 : offset + 4])
    return GROUPS[int.from_bytes(server_hello[offset + 4 : offset + 6])]


async def find_group(keys: TlsKeys, tls: DownstreamTls, context: ssl.SSLContext) -> str:
    near, far = memory_pair()
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = context.wrap_bio(incoming, outgoing, server_hostname="web")
    received = []

    async def run_client() -> None:
        while True:
            with suppress(ssl.SSLError):
                client.do_handshake()
            with suppress(MeshdError):
                await near.send(outgoing.read())
                received.append(await near.receive())
                incoming.write(received[-1])
            await trio.lowlevel.checkpoint()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_client)
        group = "refused"
        with suppress(MeshdError):
            await accept(keys, far, tls, "web")
            group = read_group(received[0])
        nursery.cancel_scope.cancel()
    return group


def web_client(curve: str = "") -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if curve:
        context.set_ecdh_curve(curve)
    return context


async def main() -> None:
    keys = make_keys()
    gateway = DownstreamTls("web", "", require_client_certificate=False)
    restricted = DownstreamTls("web", "", require_client_certificate=False, ecdh_curves=("X25519MLKEM768", "P-384"))
    for name, tls, client in (
        ("sidecars", DownstreamTls(trust_domains=("cluster.local",)), keys.contexts.mesh_client()),
        ("gateway", gateway, web_client()),
        ("gateway with ecdhCurves", restricted, web_client()),
        ("gateway with ecdhCurves and an old client", restricted, web_client("secp384r1")),
        ("gateway with ecdhCurves and a client with another curve", restricted, web_client("prime256v1")),
    ):
        print(f"{name}: {await find_group(keys, tls, client)}")  # noqa: T201 - this is a program


if __name__ == "__main__":
    trio.run(main)
