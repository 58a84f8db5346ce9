"""Each incident has one start and one end, whatever the control planes see at a moment."""

import attrs
import pytest

from meshd.control.health.notifications import news
from meshd.control.health.notifications.state import BEGAN, ENDED, ROLLOUT_FAILED, WORSENED, NotificationState, Outbox
from meshd.protocol.messages.rollouts import BY_OPERATOR, PROMOTED, STABLE, InactiveVersion
from tests.control.health.notifications.values import entry, failed_rollout


class Channel:
    def __init__(self):
        self.state, self.text = NotificationState(), ""

    def sees(self, now, *entries, since=0.0, posts=True):
        """Return the waiting notices."""
        self.state = news.with_incidents(self.state, entries, now, watching_since=since)
        return self._waiting(posts=posts)

    def sees_rollouts(self, now, *rows):
        self.state = news.with_rollouts(self.state, rows, now)
        return self._waiting(posts=True)

    def _waiting(self, *, posts):
        notices = self.state.outbox.notices
        self.text = "\n".join(notice.text for notice in notices)
        if posts:
            self.state = attrs.evolve(self.state, outbox=Outbox())
        return [(notice.kind, notice.name) for notice in notices]


@pytest.fixture
def channel():
    return Channel()


def test_an_incident_begins_ends_and_returns(channel):
    assert channel.sees(100, entry("db", 95)) == [(BEGAN, "db")]
    assert channel.text == "db: it fails\n  only instance 10.0.0.7\n  read its log"
    for now in range(110, 4000, 60):
        assert channel.sees(now, entry("db", now, began=now - 50)) == []
    ended = entry("db", 3990, ended=True)
    assert channel.sees(4030, ended) == [(ENDED, "db")]
    assert channel.text == "db: it failed"
    assert channel.sees(4040, ended) == []
    assert channel.sees(4200, entry("db", 4195), ended) == [(BEGAN, "db")]
    # Another control plane has only the earlier incident so far.
    assert channel.sees(4201, ended) == []
    assert channel.sees(4300, entry("db", 4260, ended=True), ended) == [(ENDED, "db")]


def test_an_outage_during_a_lesser_incident_has_one_notice(channel):
    def outage(now):
        return attrs.evolve(entry("db", now), is_outage=True)

    assert channel.sees(100, entry("db", 100)) == [(BEGAN, "db")]
    # A crash loop alternates between the two.
    for now in range(130, 600, 50):
        assert channel.sees(now, outage(now)) == channel.sees(now + 10, entry("db", now)) == []
    assert channel.sees(700, outage(700)) == [(WORSENED, "db")]
    assert channel.sees(800, entry("db", 800)) == channel.sees(900, outage(900)) == []
    assert channel.sees(950, entry("db", 900, ended=True)) == [(ENDED, "db")]


def test_a_control_plane_that_sees_the_end_later_announces_nothing(channel):
    channel.sees(100, entry("db", 95))
    channel.sees(200, entry("db", 200, ended=True))
    assert channel.sees(215, entry("db", 215)) == []
    assert channel.sees(220, entry("db", 215, ended=True)) == []


def test_a_new_control_plane_does_not_end_what_another_one_sees(channel):
    channel.sees(100, entry("db", 95))
    for now in range(110, 2000, 10):
        assert channel.sees(now, since=105) == []
        assert channel.sees(now, entry("db", 108, ended=True), since=105) == []
        assert channel.sees(now, entry("db", now)) == []
    assert channel.sees(2150, entry("db", 1990, ended=True), since=105) == [(ENDED, "db")]


def test_an_incident_that_nobody_sees_ends_without_a_claim_of_recovery(channel):
    channel.sees(100, entry("db", 95))
    # The control plane was down for long, and needs time to find the incident again.
    assert channel.sees(5000 + news.UNSEEN_TIMEOUT - 1, since=5000) == []
    assert channel.sees(5000 + news.UNSEEN_TIMEOUT, since=5000) == [(ENDED, "db")]
    assert "its recovery is unknown" in channel.text


def test_a_deeper_cause_gets_no_second_message_and_ends_its_callers(channel):
    channel.sees(100, entry("web", 95))
    assert channel.sees(110, entry("shop", 105, callers=("web",))) == []
    assert channel.sees(112, entry("web", 110)) == [], "another control plane has not found the cause yet"
    assert channel.sees(120, entry("db", 115, callers=("web", "shop"))) == []
    assert channel.state.continuing == ["db"]
    assert channel.sees(300, entry("db", 260, ended=True)) == [(ENDED, "db (with web, shop)")]
    assert channel.sees(2000) == []


def test_a_cause_replaces_the_notice_that_still_waits(channel):
    channel.sees(100, entry("web", 95), posts=False)
    assert channel.sees(105, entry("db", 100, callers=("web",))) == [(BEGAN, "db")]
    assert channel.sees(300, entry("db", 260, ended=True)) == [(ENDED, "db")]


@pytest.mark.parametrize(("first", "end"), [("web", "db (with web)"), ("db", "db")])
def test_two_incidents_that_turn_out_to_be_one(channel, first, end):
    assert channel.sees(100, entry(first, 95)) == [(BEGAN, first)]
    assert channel.sees(120, entry("web", 115), entry("db", 115), posts=False)
    assert channel.sees(140, entry("db", 135, callers=("web",))) == []
    assert channel.sees(300, entry("db", 260, ended=True)) == [(ENDED, end)]


def test_a_caller_with_its_own_incident_hides_no_other(channel):
    channel.sees(100, entry("web", 95))
    assert channel.sees(110, entry("web", 105), entry("db", 105, callers=("web",))) == [(BEGAN, "db")]
    assert channel.sees(400, entry("pay", 395, callers=("web",)), since=350) == [(BEGAN, "pay")]


def test_control_planes_that_disagree_about_the_cause_do_not_repeat_themselves(channel):
    notices = []
    for now in range(100, 1000, 10):
        notices += channel.sees(now, entry("web", now))
        notices += channel.sees(now, entry("db", now, callers=("web",)))
    assert len(notices) == 2


def test_the_state_is_bounded(channel):
    names = [f"service-{number}" for number in range(news.MAX_ENDED + 5)]
    channel.sees(100, attrs.evolve(entry("db", 95), details=("x" * 5000,)))
    assert len(channel.text) < news.MAX_TEXT_LENGTH + 10
    channel.sees(100, *(entry(name, 95) for name in names))
    channel.sees(200, *(entry(name, 150, ended=True) for name in (*names, "db")))
    assert len(channel.state.incidents) == news.MAX_ENDED
    channel.sees(200 + news.ENDED_RETENTION)
    assert channel.state.incidents == ()


@pytest.mark.parametrize(
    "row",
    [
        failed_rollout(100),
        failed_rollout(50, cause=BY_OPERATOR, deploy_failed_at=100),
        failed_rollout(0, phase=STABLE, unready=("v2",), inactive=(InactiveVersion("v2", "not ready", failed=True),)),
    ],
)
def test_a_failed_rollout_has_one_notice(channel, row):
    assert channel.sees_rollouts(101, row) == [(ROLLOUT_FAILED, "default/shop")]
    assert channel.text.startswith("Rollout default/shop: v2 ")
    assert channel.sees_rollouts(102) == []
    assert channel.sees_rollouts(103, row) == []
    assert channel.sees_rollouts(500, failed_rollout(499)) == [(ROLLOUT_FAILED, "default/shop")]


def test_other_rollouts_are_no_news(channel):
    assert channel.sees_rollouts(101, failed_rollout(100, cause=BY_OPERATOR), failed_rollout(100, phase=PROMOTED)) == []
    assert channel.sees_rollouts(100 + news.MAX_FAILURE_AGE, failed_rollout(100, deploy_failed_at=100)) == []
