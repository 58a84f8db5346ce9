"""``meshd notify``: tests the webhook of ``meshd control --notify``."""

from __future__ import annotations

import typer

from meshd.cli.options import shared
from meshd.cli.output import print_message

app = typer.Typer(help="Test the notifications about incidents and failed Rollouts.")


@app.command("test")
def send_test(control: shared.ControlOrConsoleOption = "") -> None:
    """Let the control plane post a test message to the webhook of `meshd control --notify`.

    The message takes the same way as a real one, with the control plane's URL, forward proxy and CAs. You must be an
    editor, or the control plane's user on its machine. Exit code 1: the control plane has no webhook, or the receiver
    has not accepted the message.
    """
    from meshd.cli.clients.control import send_operator_request
    from meshd.protocol.messages.operator import NotificationTest

    send_operator_request(control, NotificationTest, "notifications/test", NotificationTest())
    print_message("the receiver has accepted the test message")
