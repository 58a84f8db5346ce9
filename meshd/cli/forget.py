"""``meshd forget``: removes services and silent proxies from the control plane's memory."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from meshd.cli.options import shared
from meshd.cli.output import print_message
from meshd.errors import MeshdError, StartError

if TYPE_CHECKING:
    from meshd.protocol.messages.proxy import ForgetResponse


def forget(
    names: Annotated[
        list[str],
        typer.Argument(
            metavar="SERVICE|PROXY...",
            help="Services as callers name them: hello, hello.default, or the full host name. Or names of silent proxies and node agents, or of lost control planes.",
        ),
    ],
    namespace: shared.NamespaceOption = "default",
    control: shared.ControlOrConsoleOption = "",
) -> None:
    """Remove services, silent proxies and lost control planes that will not return.

    The mesh remembers each service that used mutual TLS. If its last sidecar has stopped and no resource declares the
    service, callers get status 503, so that requests never leave the mesh in plaintext. After this command the mesh
    treats the name like any unknown host. `meshd proxy-status` shows such services and the silent proxies. It shows a
    silent proxy for one day, or until this command. You must be an editor, or the control plane's user on its machine.
    If systemd runs it, use `sudo`. A machine's name removes its silent proxies, unless a service or workload has that name.
    A removed proxy or node agent needs a new join token once its certificate has expired.
    """
    unknown: list[str] = []
    for name in dict.fromkeys(names):
        try:
            response = forget_name(name, namespace, control)
        except StartError:
            raise
        except MeshdError as error:
            # The other names are removed all the same.
            unknown.append(str(error))
            continue
        if response.host:
            print_message(f"{response.host} is removed: the mesh now treats it like any unknown host")
        for proxy in response.proxies:
            print_message(f"the silent proxy {proxy} is removed")
        for peer in response.control_planes:
            print_message(f"the lost control plane {peer} is removed")
    if unknown:
        raise MeshdError("; ".join(unknown))


def forget_name(name: str, namespace: str, control: str = "") -> ForgetResponse:
    """Remove a service, or silent proxies.

    Args:
        name: The service as callers in ``namespace`` name it, or a proxy's name.
        namespace: The namespace of the callers.
        control: As for ``resolve_control_plane``.

    Raises:
        MeshdError: there is no lost service or silent proxy with this name.
        StartError: the control plane does not respond (exit code 69).
    """
    from meshd.cli.clients.control import send_operator_request
    from meshd.protocol.messages.proxy import ForgetRequest, ForgetResponse

    fallback_hint = "leave the service as it is, so that its callers get status 503"
    return send_operator_request(
        control, ForgetResponse, "forget", ForgetRequest(name, namespace), fallback_hint=fallback_hint
    )
