"""The warnings of a sidecar about callers that can reach or use its application. Pure.

An application that listened on loopback was not reachable from other machines. Its sidecar listens on all interfaces,
so it says whether they can now reach the application with plaintext.
"""

from __future__ import annotations

from typing import Final

from meshd.net.address import Address, is_loopback
from meshd.protocol.snapshot.chains import ConnectionProperties, select_chain
from meshd.protocol.snapshot.listener import FilterChain
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import VIRTUAL_INBOUND
from meshd.protocol.snapshot.root import Snapshot

JOIN_HINT: Final = (
    "to join a mesh, start `meshd control` as the same user, or run the `meshd join` command that `meshd token create` "
    "prints on the machine of the control plane"
)


def exposure_warning(
    snapshot: Snapshot, inbound: Address, upstream: Address, *, mesh: bool, is_auto: bool = False
) -> str:
    """A warning if clients outside of the mesh can reach the application, with the solution; "" otherwise.

    Args:
        snapshot: The snapshot of the sidecar.
        inbound: The address of the sidecar.
        upstream: The application.
        mesh: Whether the sidecar has an identity, and therefore supports mutual TLS.
        is_auto: Whether ``upstream`` only stands for the address that ``--upstream auto`` finds.
    """
    chain = _plaintext_chain(snapshot, inbound, upstream)
    if chain is None or chain.local_only is not None:
        return ""
    target = "the application" if is_auto else upstream
    exposure = f"every client that can connect to port {inbound.port} of this machine can use {target}, even without being part of the mesh"
    if not mesh:
        return f"{exposure}: to accept only clients on this machine, start with --inbound 127.0.0.1:{inbound.port}"
    return f"{exposure} (mutual TLS is not STRICT): to accept only clients of the mesh, set `mode: STRICT` in a PeerAuthentication"


def local_only_note(snapshot: Snapshot, inbound: Address, upstream: Address) -> str:
    """The opposite: why only this machine can use a port that listens on the network; "" otherwise."""
    chain = _plaintext_chain(snapshot, inbound, upstream)
    return "" if chain is None or chain.local_only is None else chain.local_only.describe(upstream.port)


def _plaintext_chain(snapshot: Snapshot, inbound: Address, upstream: Address) -> FilterChain | None:
    """The chain for plaintext requests; None if there is none, or other machines cannot connect to it."""
    listener = next((each for each in snapshot.listeners if each.name == VIRTUAL_INBOUND), None)
    if listener is None or is_loopback(inbound.host):
        return None
    chain = select_chain(listener, ConnectionProperties(upstream.port, application_protocols=("http/1.1",)))
    return chain if chain is not None and chain.tls is None else None


def is_declared_tcp(snapshot: Snapshot, port: int) -> bool:
    """Whether the sidecar passes all connections for a port of the application on as plain TCP."""
    chains = _inbound_chains(snapshot, port)
    return bool(chains) and all(chain.http is None for chain in chains)


def _inbound_chains(snapshot: Snapshot, port: int) -> list[FilterChain]:
    return [
        chain
        for listener in snapshot.listeners
        if listener.direction is Direction.INBOUND
        for chain in listener.chains
        if chain.match.destination_port == (listener.default_destination_port or port)
    ]


def plain_proxy_warning(local: Address | None, *, other_control: bool) -> str:
    """A warning that a sidecar has no mesh, with the ways to join one.

    Args:
        local: The only address for incoming requests; None: the flags of the sidecar have opened the port.
        other_control: Whether a program listens at the port of control planes, although this user has none.
    """
    parts = ["no control plane and no configuration: this is a plain proxy, without mutual TLS or policies"]
    if local is not None:
        parts.append(f"it accepts requests only from this machine, at {local}")
    parts.append(JOIN_HINT)
    if other_control:
        parts.append(
            "a process listens at port 15012 of this machine: if it is the control plane of another user, this user can create the token"
        )
    if local is not None:
        parts.append("to accept requests from other machines without a mesh, start the sidecar with --plain")
    return "; ".join(parts)


def waiting_warning(control: str) -> str:
    """A warning that a sidecar waits, because this machine has joined a mesh before. ``control``: its control plane."""
    address = Address.parse(control.partition(",")[0].removeprefix("https://"))
    hint = (
        "start it with `meshd control`"
        if is_loopback(address.host)
        else "run `meshd token create` there, then run the printed `meshd join` command here"
    )
    return (
        f"this machine has joined a mesh before, so this sidecar waits for the control plane at {control}: {hint}; "
        "to run without a mesh, start the sidecar with --plain"
    )
