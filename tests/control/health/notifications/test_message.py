"""A message is plain text in Slack and in Mattermost, and fits into one post."""

import json
import re

import pytest

from meshd.control.health.notifications.message import outbox_message
from meshd.control.health.notifications.news import MAX_TEXT_LENGTH
from meshd.control.health.notifications.outbox import MAX_NOTICES, add_notices, after_success
from meshd.control.health.notifications.state import BEGAN, ENDED, ROLLOUT_FAILED, WORSENED, Notice, Outbox

KINDS = (BEGAN, WORSENED, ENDED, ROLLOUT_FAILED)


def text_of(notices, continuing=tuple("abcdefg")):
    return json.loads(outbox_message(add_notices(Outbox(), notices), continuing))["text"]


def test_a_message():
    text = text_of([Notice(BEGAN, "db", "db: it fails\n  only /a_b_/*c*", 0)])
    assert text == "meshd: Incident began\n```\ndb: it fails\n  only /a_b_/*c*\n```"


@pytest.mark.parametrize("count", [1, 4], ids=["full", "summary"])
@pytest.mark.parametrize(
    "path",
    [
        "/@channel",
        "/<!channel>",
        "/<@U123>",
        "/<http://a.test|b>",
        "/&lt;!here&gt;",
        "/\n```\n@all",
        "/\r```",
        "/\ud800",
    ],
)
def test_a_path_or_name_stays_inside_the_code_block(path, count):
    heading, code, rest = text_of([Notice(BEGAN, path, f"only {path}", 0)] * count).split("```")
    assert re.fullmatch(r"meshd: [\w ]+\n", heading)
    assert not re.search("[@<>&`\r\ud800]", code)
    assert rest == ""


@pytest.mark.parametrize("count", [3, 4, 500])
def test_no_message_is_split(count):
    notices = [Notice(KINDS[number % 4], f"{number:<253}", "&" * (MAX_TEXT_LENGTH + 3), 0) for number in range(count)]
    assert len(text_of(notices, [notice.name for notice in notices])) < 4000


def test_a_summary_describes_the_incidents_that_continue():
    notices = [Notice(BEGAN, name, f"{name}: it fails\n  a detail", 0) for name in "abc"] + [Notice(ENDED, "a", "", 0)]
    assert text_of(notices, ["c"]).endswith("Incidents that continue: 1; see 'meshd check'\n  c: it fails\n```")


def test_a_summary_counts_each_kind_of_a_large_outage():
    notices = [Notice(kind, f"s{number}", "x" * 1000, 0) for kind in (BEGAN, ENDED) for number in range(700)]
    text = text_of(notices)
    assert "Incident began (700): s0, " in text
    assert "Incident ended (700): s0, " in text
    assert sum(len(notice.text) for notice in add_notices(Outbox(), notices).notices) < 100_000


def test_a_summary_counts_what_it_does_not_name():
    text = text_of([Notice(BEGAN, f"s{number}", "", 0) for number in range(MAX_NOTICES + 5)])
    assert text.startswith("meshd: Summary of 2005 events\n```\nIncident began (2000): s5, s6, ")
    assert text.endswith("1986 more\nNot listed: 5 earlier events\nIncidents that continue: 7; see 'meshd check'\n```")


@pytest.mark.parametrize(("before", "during", "dropped"), [(2, 1, 0), (2005, 10, 0), (2, 2005, 5)])
def test_events_during_a_post_are_in_the_next_message(before, during, dropped):
    posted = add_notices(Outbox(), [Notice(BEGAN, "a", "", 0)] * before)
    later = [Notice(ENDED, "a", "", 1)] * during
    outbox = after_success(add_notices(posted, later), posted, 2)
    assert ([notice.kind for notice in outbox.notices], outbox.dropped) == ([ENDED] * (during - dropped), dropped)
