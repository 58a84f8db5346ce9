"""The parser for the names of Kubernetes Services and Secrets."""

from __future__ import annotations

import typer

from meshd.control.kubernetes.admission.service_name import ServiceAddress
from meshd.protocol.messages.proxy import is_name


def service_address(text: str | ServiceAddress) -> ServiceAddress:
    """Parse ``NAMESPACE/NAME``."""
    if isinstance(text, ServiceAddress):
        return text
    namespace, slash, name = text.partition("/")
    if not (slash and is_name(namespace) and is_name(name)):
        raise typer.BadParameter(f"{text!r}: expected NAMESPACE/NAME, as in meshd-system/meshd-control")
    return ServiceAddress(namespace, name)
