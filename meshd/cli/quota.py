"""``meshd quota``: the usage of quotas, as the control plane counts it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any

import typer

from meshd.cli.options import shared
from meshd.cli.output import OutputOption, emit, emit_data, print_message

if TYPE_CHECKING:
    from meshd.protocol.messages.quota import QuotaRow


QUOTA_COLUMNS = ("quota", "amount", "per", "ends", "consumers", "counted")
CONSUMER_COLUMNS = ("consumer", "used", "left")


def quota(
    name: Annotated[
        str, typer.Argument(metavar="[QUOTA]", help="A Quota as NAMESPACE/NAME. Without it all quotas are listed.")
    ] = "",
    consumer: Annotated[
        list[str] | None,
        typer.Option(
            "--consumer",
            metavar="VALUE",
            help="Show only this consumer: its header, principal, ..., in full or as the table shows it. Give one value for each attribute of the quota.",
        ),
    ] = None,
    *,
    everybody: Annotated[
        bool,
        typer.Option(
            "--all", envvar="MESHD_QUOTA_ALL", help="Show all consumers of the quota, for example for invoices."
        ),
    ] = False,
    reset: Annotated[
        bool, typer.Option("--reset", help="Reset this consumer's usage to zero. You must be an editor.")
    ] = False,
    control: shared.ControlOrConsoleOption = "",
    output: OutputOption = "table",
) -> None:
    """Show mesh-wide quota usage by consumer.

    With the name of a quota it shows the 100 consumers with the highest usage. It shows keys and tokens as their
    first four characters and a hash. To find the consumer of a key, give the full key with --consumer. The numbers
    are up to half a second old.
    """
    if (reset and not consumer) or (consumer and not name):
        given, needed = ("--reset", "--consumer") if reset and not consumer else ("--consumer", "the name of a quota")
        raise typer.BadParameter(f"it needs {needed}", param_hint=given)
    if everybody and (consumer or not name):
        raise typer.BadParameter("it needs the name of a quota, and no --consumer", param_hint="--all")
    from meshd.cli.clients.control import send_operator_request
    from meshd.protocol.messages.quota import QuotaRequest, QuotasResponse

    request = QuotaRequest(name, tuple(consumer or ()), everybody) if name else None
    path, hint = "quotas/reset" if reset else "quotas", "read the response header x-quota-remaining"
    quotas = send_operator_request(control, QuotasResponse, path, request, fallback_hint=hint).quotas
    if not name:
        empty = "meshd: there is no Quota; docs/traffic/quotas.md explains how to write one"
        emit(output, QUOTA_COLUMNS, [_quota_row(each) for each in quotas], empty=empty)
        return
    (row,) = quotas
    _print_consumers(row, output)
    if not consumer and len(row.used) < row.consumers:
        print_message(f"showing {len(row.used)} of {row.consumers} consumers; --all shows all")


def _print_consumers(quota: QuotaRow, output: str) -> None:
    row = _quota_row(quota)
    used = [
        {"consumer": each.consumer, "used": each.used, "left": max(0, quota.amount - each.used)} for each in quota.used
    ]
    if output != "table":
        emit_data(output, [{**row, "used": used}])
        return
    print_message(f"{quota.amount} per {quota.per} for each consumer, until {row['ends']}")
    redis_note = f"the usage is counted {row['counted']}, not in the control plane"
    emit(
        output,
        CONSUMER_COLUMNS,
        used,
        empty=f"meshd: {redis_note if quota.redis else 'there was no usage in this period'}",
    )


def _quota_row(quota: QuotaRow) -> dict[str, Any]:
    from meshd.certs.spiffe.svid import utc_text

    return {
        "quota": quota.name,
        "amount": quota.amount,
        "per": quota.per,
        "begun": utc_text(quota.begun),
        "ends": utc_text(quota.ends),
        "consumers": quota.consumers,
        "counted": f"in the Redis at {quota.redis}" if quota.redis else "here",
    }
