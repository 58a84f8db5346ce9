"""Follows the incidents and Rollouts of a control plane, and posts the news. Nothing else waits for these tasks."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final

import attrs
import trio

from meshd.control.health.incidents.entries import Entry
from meshd.control.health.lines import label, report
from meshd.control.health.notifications.message import outbox_message, trial_message
from meshd.control.health.notifications.news import with_incidents, with_rollouts
from meshd.control.health.notifications.outbox import after_failure, after_success, claim
from meshd.control.health.notifications.receiver import PostFailed, Receiver
from meshd.control.health.notifications.state import NotificationState, Outbox
from meshd.control.health.notifications.store import NotificationStore
from meshd.net.backoff import Backoff
from meshd.protocol.messages.health import CONTROL, WARNING, Check, Line
from meshd.protocol.messages.rollouts import RolloutRow
from meshd.units import SECONDS

log = logging.getLogger(__name__)

CHECK_INTERVAL: Final = 2 * SECONDS
RETRY_BACKOFF: Final = Backoff(first=5 * SECONDS, maximum=60 * SECONDS)
DRAIN_TIMEOUT: Final = 3 * SECONDS
"""How long a control plane that stops waits for its post. Without the result, another one posts again."""


@attrs.define(eq=False, kw_only=True)
class Notifier:
    """The notifications of one control plane, while ``collect`` and ``deliver`` run."""

    receiver: Receiver
    store: NotificationStore
    entries: Callable[[], Sequence[Entry]]
    rollouts: Callable[[], Sequence[RolloutRow]]
    sender: str
    """Differs from that of each other process."""
    started_at: float
    """Seconds since the epoch."""
    _url_problem: str = attrs.field(default="", init=False)
    _is_draining: bool = attrs.field(default=False, init=False)
    _posting: trio.Lock = attrs.field(factory=trio.Lock, init=False)

    async def collect(self) -> None:
        """Add the news to the outbox, until cancelled."""
        while True:
            await self.store.change(partial(self._with_news, self.entries(), self.rollouts()))
            await trio.sleep(CHECK_INTERVAL)

    def _with_news(
        self, entries: Sequence[Entry], rows: Sequence[RolloutRow], state: NotificationState, now: float
    ) -> NotificationState:
        state = with_incidents(state, entries, now, watching_since=self.started_at)
        return with_rollouts(state, rows, now)

    async def deliver(self) -> None:
        """Post the outbox whenever it is due, until cancelled or drained."""
        while not self._is_draining:
            async with self._posting:
                await self._check_url()
                # Another control plane may be able to read its file.
                if self.store.latest.outbox.notices and not self._url_problem:
                    await self._post_if_due()
            await trio.sleep(CHECK_INTERVAL)

    async def _check_url(self) -> None:
        problem = ""
        try:
            await self.receiver.read_url()
        except PostFailed as error:
            problem = str(error)
        if problem and problem != self._url_problem:
            log.warning("notifications cannot be sent", extra={"error": problem})
        self._url_problem = problem

    async def _post_if_due(self) -> None:
        state = await self._change_outbox(lambda outbox, now: claim(outbox, self.sender, now))
        posted = state.outbox
        if posted.sender != self.sender:
            return
        try:
            await self.receiver.post(outbox_message(posted, state.continuing))
        except PostFailed as error:
            problem = str(error)
            if problem != posted.problem:
                log.warning("a notification was not delivered; the control plane retries", extra={"error": problem})
            draw = self.receiver.context.rng.random()
            pause = RETRY_BACKOFF.after(posted.failures + 1, draw, at_least=error.retry_after)
            await self._change_outbox(lambda outbox, now: after_failure(outbox, problem, pause, now))
        else:
            log.info("a notification was delivered", extra={"events": len(posted.notices)})
            await self._change_outbox(lambda outbox, now: after_success(outbox, posted, now))

    async def _change_outbox(self, change: Callable[[Outbox, float], Outbox]) -> NotificationState:
        return await self.store.change(lambda state, now: attrs.evolve(state, outbox=change(state.outbox, now)))

    async def drain(self) -> None:
        """Finish the current post, and leave later ones to another control plane or to the next start."""
        self._is_draining = True
        with trio.move_on_after(DRAIN_TIMEOUT):
            async with self._posting:
                pass

    async def send_test(self, operator: str) -> None:
        """Post a test message at once. Raises PostFailed."""
        await self.receiver.post(trial_message(operator))

    def check(self) -> Iterator[Line]:
        """Yield the line of ``meshd check`` if messages cannot be sent."""
        problems = (self._url_problem, self.store.latest.outbox.problem)
        text = "notifications about incidents are not delivered"
        hint = "correct --notify or its receiver, and run `meshd notify test`; the control plane retries"
        return label(Check.NOTIFICATIONS, report(CONTROL, WARNING, text, problems, hint))
