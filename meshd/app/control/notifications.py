"""Connects the notifications with the other parts of a control plane."""

from __future__ import annotations

from meshd.app.control.components import Components
from meshd.app.process.runtime import ProcessDependencies
from meshd.certs.tls.clients import client_context
from meshd.control.health.notifications.notifier import Notifier
from meshd.control.health.notifications.receiver import Receiver
from meshd.control.health.notifications.settings import NotifySettings
from meshd.control.health.notifications.store import STATE_FILE, NotificationStore


def open_notifier(settings: NotifySettings, components: Components, deps: ProcessDependencies) -> Notifier:
    """Create the notifier. The caller runs its tasks."""
    context = components.api_context
    assert context.incidents is not None
    notifier = Notifier(
        receiver=Receiver(settings, client_context(deps)),
        store=NotificationStore(components.state / STATE_FILE, components.authority.agreement, context.wall_clock),
        entries=context.incidents.entries,
        rollouts=context.rollouts.rows,
        sender=context.epoch,
        started_at=context.wall_clock(),
    )
    context.notifications.check = notifier.check
    context.notifications.send_test = notifier.send_test
    return notifier
