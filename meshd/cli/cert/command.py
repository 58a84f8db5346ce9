"""``meshd cert``: shows, verifies, fetches and bans certificates, and explains why a TLS handshake fails."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, NamedTuple

import attrs
import typer

from meshd.cli.clock import wall_clock
from meshd.cli.options import parsers, shared
from meshd.cli.options.shared import expand_flag_groups
from meshd.cli.options.state import ControlOption, StateOption, remote_control_plane
from meshd.cli.output import OutputOption, cell, emit, emit_data, print_message
from meshd.errors import MeshdError
from meshd.text import first_names
from meshd.unknown import Unknown, UnknownResult

if TYPE_CHECKING:
    from meshd.certs.tls.diagnosis import Diagnosis, Fault
    from meshd.cli.cert.verify import CertificateRequirements
    from meshd.protocol.messages.operator import BanRequest


IdOption = Annotated[
    str,
    typer.Option(
        "--id",
        metavar="spiffe://...",
        envvar="MESHD_CERT_FETCH_ID",
        help="The SPIFFE ID, if this workload has several identities.",
        show_default="the first",
    ),
]


def fetch(
    identity: IdOption = "",
    write: Annotated[
        Path | None,
        parsers.directory_option("--write", help="Write certificate.pem, key.pem and roots.pem into this directory."),
    ] = None,
    watch: Annotated[bool, typer.Option("--watch", help="Keep running, and write each renewed certificate.")] = False,
    then: Annotated[
        str,
        typer.Option(
            "--then", metavar="COMMAND", help="Run this command after the files have changed, as in `nginx -s reload`."
        ),
    ] = "",
    audience: Annotated[
        list[str] | None,
        parsers.name_option("--audience", help="Print a JWT for this audience instead (repeatable)."),
    ] = None,
    socket: Annotated[
        str,
        typer.Option(
            "--socket", metavar="PATH", help="The node agent's socket.", show_default="the local agent's socket"
        ),
    ] = "",
    output: OutputOption = "table",
) -> None:
    """Fetch a certificate or JWT (SVID) from the local node agent.

    Example: meshd cert fetch --write /etc/nginx/mesh --watch --then "nginx -s reload"
    """
    if (watch or then) and write is None:
        raise typer.BadParameter("--watch and --then need --write DIR", param_hint="--write")
    if audience and write is not None:
        raise typer.BadParameter(
            "--write does not work with tokens: give --audience or --write", param_hint="--audience"
        )
    from meshd.cli.cert.fetch import IdentityFiles, agent_socket, fetch, fetch_token

    path = agent_socket(socket)
    if audience:
        print(fetch_token(path, audience, identity))
        return
    rows = fetch(path, identity, IdentityFiles(write, then) if write is not None else None, watch=watch)
    emit(output, ("identity", "expires"), rows, empty="meshd: there is no identity for this process")


PROBLEMS_FOUND = 1

app = typer.Typer(help="Show and verify certificates, explain failed handshakes, and ban identities.")

app.command("fetch")(fetch)

TargetArgument = Annotated[
    str,
    typer.Argument(
        metavar="FILE|HOST:PORT|-",
        help="A file (PEM, DER or another common format), a server as HOST:PORT, or `-` for standard input.",
    ),
]
SniOption = Annotated[str, parsers.name_option("--sni", help="The server name for TLS (SNI).", show_default="the host")]


class ExpectedFlags(NamedTuple):
    """The identity that a certificate must have, and the roots to verify it."""

    trust_bundle: Annotated[
        Path | None,
        parsers.file_option(
            "--trust-bundle",
            help="The trusted root certificates (PEM).",
            show_default="the roots of the mesh on this machine",
        ),
    ] = None
    ca_hash: shared.CaHashOption = ""
    id: Annotated[
        str, typer.Option("--id", metavar="spiffe://...", help="The SPIFFE ID that the certificate must have.")
    ] = ""
    name: Annotated[
        str,
        typer.Option(
            "--name",
            metavar="HOST",
            help="The host name that the certificate must have. It then does not need a SPIFFE ID.",
        ),
    ] = ""
    sni: SniOption = ""

    def requirements(self) -> CertificateRequirements:
        """The requirements of these flags."""
        if self.id and self.name:
            raise typer.BadParameter("give --id or --name, not both", param_hint="--id")
        from meshd.cli.cert.verify import CertificateRequirements

        return CertificateRequirements(
            bundle=self.trust_bundle, ca_hash=self.ca_hash, spiffe_id=self.id, host=self.name
        )


@app.command("show")
def show(target: TargetArgument, sni: SniOption = "", output: OutputOption = "table") -> None:
    """Show certificates: identity, validity, purpose, and the issuer.

    Example: meshd cert show reviews:15006
    """
    from meshd.certs.x509.inspection import lines
    from meshd.cli.cert.verify import show

    certificates, notes = show(target, sni)
    for note in notes:
        print_message(note)
    if output != "table":
        emit_data(output, [certificate_json(each) for each in certificates])
        return
    for number, each in enumerate(certificates):
        print(("" if number == 0 else "\n") + cell(each.name))
        for label, text in lines(each, wall_clock()):
            print(f"  {label:<11} {cell(text)}")


@app.command("verify")
@expand_flag_groups
def verify(
    *,
    target: TargetArgument,
    expected: ExpectedFlags,
    output: OutputOption = "table",
) -> None:
    """Verify a certificate as a proxy does. If it is not valid, show the reason and how to fix it.

    Exit code 0: valid; 1: not valid; 4: the bans and revocation lists of the mesh are not available.

    Example: meshd cert verify chain.pem --id spiffe://cluster.local/ns/default/sa/reviews
    """
    from meshd.cli.cert.verify import verify

    result = verify(target, expected.sni, expected.requirements())
    if output != "table":
        emit_data(
            output,
            {
                "believed": not (result.faults or result.unknown),
                "unknown": [attrs.asdict(reason) for reason in result.unknown],
                "faults": _faults_json(result.faults),
                "certificate": certificate_json(result.leaf),
            },
        )
    elif result.faults:
        print(f"{cell(result.leaf.name)} is not valid with the roots of {result.where}:")
        _print_faults(result.faults)
    elif not result.unknown:
        print(f"{cell(result.leaf.name)} is valid with the roots of {result.where}")
    if result.faults:
        raise typer.Exit(PROBLEMS_FOUND)
    if result.unknown:
        raise UnknownResult(result.unknown)


ProxyStateOption = Annotated[
    Path | None,
    parsers.state_option(
        help="The state directory of the proxy whose certificate is used.",
        show_default="the directory of your most recent proxy",
    ),
]


@app.command("explain")
@expand_flag_groups
def explain(
    *,
    target: Annotated[str, typer.Argument(metavar="HOST:PORT", help="The server, as in reviews:15006.")],
    state: ProxyStateOption = None,
    cert: Annotated[
        Path | None, parsers.file_option("--cert", help="Use this client certificate instead of the proxy's.")
    ] = None,
    key: Annotated[Path | None, parsers.file_option("--key", help="The private key of --cert.")] = None,
    expected: ExpectedFlags,
    alpn: Annotated[
        str,
        typer.Option(
            "--alpn",
            metavar="LIST",
            help="The protocols to offer (ALPN), separated by commas.",
            show_default="as a sidecar",
        ),
    ] = "",
    output: OutputOption = "table",
) -> None:
    """Try a TLS handshake with a server, as a sidecar does. Show which step fails, and why.

    After the handshake it closes the connection and sends nothing. Exit code 0: the handshake succeeds; 1: it fails.

    Example: meshd cert explain reviews:15006
    """
    if key is not None and cert is None:
        raise typer.BadParameter("this needs --cert", param_hint="--key")
    if cert is not None and state is not None:
        raise typer.BadParameter("give --state or --cert, not both", param_hint="--cert")
    from meshd.cli.cert.verify import TlsClientOptions, explain

    offered = tuple(filter(None, alpn.split(",")))
    client = TlsClientOptions(state=state, certificate=cert, key=key, server_name=expected.sni, alpn=offered)
    diagnosis, identity_used = explain(target, expected.requirements(), client)
    if output == "table":
        print(f"calling {target} as {identity_used or 'an anonymous client: no proxy certificate was found'}")
        _print_steps(diagnosis)
    else:
        steps = [{"step": each.name, "ok": each.ok, "text": each.text} for each in diagnosis.steps]
        emit_data(
            output,
            {"ok": not diagnosis.faults, "as": identity_used, "steps": steps, "faults": _faults_json(diagnosis.faults)},
        )
    if diagnosis.faults:
        raise typer.Exit(PROBLEMS_FOUND)


BanTargetArgument = Annotated[
    str,
    typer.Argument(
        metavar="IDENTITY|SERIAL",
        help="spiffe://..., NAMESPACE/ACCOUNT, a name from proxy-status, or the serial number of a certificate.",
    ),
]
NodeOption = Annotated[
    str,
    parsers.name_option(
        "--node",
        help="All certificates of this node or proxy. `meshd proxy-status` shows the names.",
    ),
]


@app.command("ban")
def ban(
    what: BanTargetArgument = "",
    node: NodeOption = "",
    reason: Annotated[
        str,
        typer.Option(
            "--reason", metavar="TEXT", help="The reason. Rejected clients see it, and `meshd cert banned` shows it."
        ),
    ] = "",
    state: StateOption = None,
    control: ControlOption = "",
) -> None:
    """Ban an identity, a node or a certificate from the mesh.

    The control plane no longer renews its certificates. Within seconds every proxy rejects it and closes its open
    connections. Without --control this command writes into the control plane's state directory. The control plane
    does not have to run. Exit code 1: the ban is stored, but the mesh knows no such identity or node: check the name.

    Example: meshd cert ban default/reviews --reason "its machine was stolen"
    """
    from meshd.cli.cert.bans import ban

    row = ban(state, _ban_request(what, node, reason), remote_control_plane(state, control))
    note = f"certificates that are still valid: {row.certificates}"
    print_message(f"{row.kind} {row.name} is banned; {note}")
    if not row.known:
        arguments = f"--node {row.name}" if row.kind == "node" else row.name
        suggestion = f" Did you mean {' or '.join(f'`meshd cert ban {each}`' for each in row.similar)}?"
        print_message(
            f"the audit log has no certificate for this {row.kind}, so the ban affects no running proxy. "
            f"Check the name.{suggestion if row.similar else ''} `meshd cert unban {arguments}` removes the ban"
        )
        raise typer.Exit(PROBLEMS_FOUND)


@app.command("unban")
def unban(
    what: BanTargetArgument = "", node: NodeOption = "", state: StateOption = None, control: ControlOption = ""
) -> None:
    """Remove a ban."""
    from meshd.cli.cert.bans import unban

    row = unban(state, _ban_request(what, node), remote_control_plane(state, control))
    print_message(f"{row.kind} {row.name} is no longer banned")


@app.command("banned")
def banned(state: StateOption = None, control: ControlOption = "", output: OutputOption = "table") -> None:
    """List the banned identities, nodes and certificates."""
    from meshd.certs.spiffe.svid import utc_text
    from meshd.cli.cert.bans import list_bans

    columns = ("kind", "name", "since", "reason")
    rows = [
        {"kind": each.kind, "name": each.name, "since": utc_text(each.since), "reason": each.reason}
        for each in list_bans(state, remote_control_plane(state, control))
    ]
    emit(output, columns, rows, empty="meshd: there are no bans")


@app.command("list")
def list_(
    gateway: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[GATEWAY...]",
            help="Gateway names, or their admin addresses.",
            show_default="the control plane, and all gateways of this user on this machine",
        ),
    ] = None,
    control: shared.ControlOrConsoleOption = "",
    output: OutputOption = "table",
) -> None:
    """List the certificates from ACME (`--acme`) and the local CA.

    Shows each host that needs one, when it expires and is renewed, and the last error with its cause. Exit code 1: a
    host has no certificate because of an error.
    """
    from meshd.cli.cert.acme import list_certificates

    if gateway and control:
        raise typer.BadParameter("name gateways, or give --control", param_hint="--control")
    unknown: list[Unknown] = []
    rows = list_certificates(gateway or (), control, unknown.append)
    _print_orders(rows, output)
    if any(not row["expires"] and row["error"] for row in rows):
        raise typer.Exit(PROBLEMS_FOUND)
    if unknown:
        raise UnknownResult(unknown)


@app.command("local-ca")
def local_ca(
    gateway: Annotated[
        str,
        typer.Argument(
            metavar="[GATEWAY]",
            help="A standalone gateway, or its admin address.",
            show_default="as for `meshd cert list`",
        ),
    ] = "",
    control: shared.ControlOrConsoleOption = "",
) -> None:
    """Print the root of the local CA, and how to trust it.

    This CA issues the certificates of names such as shop.localhost. The command changes no trust store.

    Example: meshd cert local-ca > meshd-local-ca.crt
    """
    from meshd.certs.local.trust import SAVED_ROOT, trust_text
    from meshd.cli.cert.acme import find_local_roots

    if gateway and control:
        raise typer.BadParameter("name a gateway, or give --control", param_hint="--control")
    owners = find_local_roots(gateway, control)
    if not owners:
        raise MeshdError("no site uses the local CA: publish one, as in `meshd publish SERVICE https://shop.localhost`")
    roots = "".join(owners)
    print(roots, end="")
    if len(owners) > 1:
        print_message(f"{' and '.join(owners.values())} have separate roots, and browsers import one from a file")
    commands = trust_text(roots, SAVED_ROOT, sys.platform)
    print_message(f"save this as {SAVED_ROOT}, and run these commands once in its directory:\n{commands}")


@app.command("retry")
def retry(
    hosts: Annotated[
        list[str] | None, typer.Argument(metavar="[HOST]...", help="The hosts.", show_default="all with an error")
    ] = None,
    *,
    gateway: Annotated[
        list[str] | None,
        parsers.name_option(
            "--gateway",
            help="A standalone gateway, or its admin address (repeatable).",
            show_default="as for `meshd cert list`",
        ),
    ] = None,
    timeout: Annotated[
        float, parsers.duration_option("--timeout", help="How long to wait for the result.", show_default="60s")
    ] = 60.0,
    control: shared.ControlOrConsoleOption = "",
    output: OutputOption = "table",
) -> None:
    """Retry failed ACME orders now, and show the result.

    Correct the cause first, because a CA allows only a few failures. If the CA has rate-limited you, wait until the limit expires. Exit
    code 1: an order failed again; 4: it has not finished.

    Example: meshd cert retry shop.example.com
    """
    from meshd.cli.cert.acme import is_unfinished, list_certificates, retry_orders, wait_for_orders

    if gateway and control:
        raise typer.BadParameter("give --gateway or --control, not both", param_hint="--control")
    wanted = [each.lower() for each in hosts or ()]

    def fetch() -> list[dict[str, str]]:
        return [row for row in list_certificates(gateway or (), control) if not wanted or row["host"] in wanted]

    failed = {row["host"]: row["failed"] for row in fetch()}
    if unknown := [each for each in wanted if each not in failed]:
        raise MeshdError(f"{unknown[0]} has no automatic certificate; `meshd cert list` shows the hosts")
    retried = retry_orders(wanted, gateway or (), control)
    print_message(f"ordering again: {', '.join(retried)}" if retried else "there is no order that can be retried now")
    # A control plane that does not order shows the old failure until it has read the new result.
    old = {(host, failed[host]) for host in retried if failed.get(host)}
    rows = wait_for_orders(fetch, lambda row: (row["host"], row["failed"]) in old, timeout)
    _print_orders(rows, output)
    unfinished = [row["host"] for row in rows if is_unfinished(row) or (row["host"], row["failed"]) in old]
    if any(row["error"] and row["host"] not in unfinished for row in rows):
        raise typer.Exit(PROBLEMS_FOUND)
    if unfinished:
        missing = f"the orders of {first_names(unfinished)} have not finished"
        raise UnknownResult([Unknown(missing, "`meshd cert list` shows their result later")])


def _print_orders(rows: list[dict[str, str]], output: str) -> None:
    from meshd.cli.cert.acme import error_explanation

    columns = ("host", "expires", "renewal", "ordered_by", "issuer")
    emit(output, columns, rows, empty="meshd: there are no automatic certificates; --acme orders them")
    if output == "table":
        for text in filter(None, map(error_explanation, rows)):
            print(f"\n{text}")


def _ban_request(target: str, node: str, reason: str = "") -> BanRequest:
    if bool(target) == bool(node):
        raise typer.BadParameter("give an identity or serial number, or --node NAME")
    from meshd.protocol.messages.operator import BanRequest

    return BanRequest(target, node, reason)


def _print_steps(diagnosis: Diagnosis) -> None:
    for each in diagnosis.steps:
        mark = {True: "ok", False: "FAILED", None: "-"}[each.ok]
        print(f"  {each.name:<16} {mark:<7} {cell(each.text) if each.text else ''}".rstrip())
    print("The handshake succeeds." if not diagnosis.faults else "The handshake fails:")
    _print_faults(diagnosis.faults)


def _print_faults(faults: tuple[Fault, ...]) -> None:
    for each in faults:
        print(f"  {cell(each.message)}\n    -> {cell(each.hint)}")


def _faults_json(faults: tuple[Fault, ...]) -> list[dict[str, str]]:
    return [{"code": each.code, "message": each.message, "mend": each.hint} for each in faults]


def certificate_json(certificate: Any) -> dict[str, Any]:
    """The data of a certificate for programs: times as text, names as lists."""
    from meshd.certs.spiffe.svid import utc_text

    fields = {
        name: list(value) if isinstance(value, tuple) else value for name, value in attrs.asdict(certificate).items()
    }
    return fields | {"not_before": utc_text(certificate.not_before), "not_after": utc_text(certificate.not_after)}
