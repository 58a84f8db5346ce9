"""A message is plain text in each chat service, and fits into one post."""

import json
import re

import pytest

from meshd.control.health.notifications.formats import encode_message, format_of
from meshd.control.health.notifications.message import outbox_message
from meshd.control.health.notifications.news import MAX_TEXT_LENGTH
from meshd.control.health.notifications.outbox import MAX_NOTICES, add_notices, after_success
from meshd.control.health.notifications.state import BEGAN, ENDED, ROLLOUT_FAILED, WORSENED, Notice, Outbox

KINDS = (BEGAN, WORSENED, ENDED, ROLLOUT_FAILED)
SLACK = "https://hooks.slack.com/services/T0/B0/X"
DISCORD = "https://discord.com/api/webhooks/123/a-b_c"
GOOGLE = "https://chat.googleapis.com/v1/spaces/AAA/messages?key=k&token=t%3D"
TEAMS = (
    "https://prod-1.westus.logic.azure.com:443/workflows/1/triggers/manual/paths/invoke?api-version=1&sig=s",
    "https://a.environment.api.powerplatform.com/powerautomate/automations/direct/workflows/1/triggers/manual/paths/invoke/?sig=s",
    "https://a.webhook.office.com/webhookb2/1@2/IncomingWebhook/3/4",
)


def body_of(url, notices, continuing=tuple("abcdefg")):
    return json.loads(encode_message(outbox_message(add_notices(Outbox(), notices), continuing), format_of(url)))


def text_of(notices, continuing=tuple("abcdefg")):
    return body_of(SLACK, notices, continuing)["text"]


@pytest.mark.parametrize(
    ("url", "members"),
    [
        (SLACK, {"text", "unfurl_links", "unfurl_media"}),
        ("https://chat.test/hooks/abc?next=/messages", {"text", "unfurl_links", "unfurl_media"}),
        (f"{DISCORD}/slack", {"text", "unfurl_links", "unfurl_media"}),
        (DISCORD, {"content", "allowed_mentions", "flags"}),
        ("https://discordapp.com/api/v10/webhooks/1/t?thread_id=2", {"content", "allowed_mentions", "flags"}),
        (GOOGLE, {"text"}),
        *[(url, {"type", "attachments"}) for url in TEAMS],
    ],
)
def test_the_url_selects_the_members(url, members):
    assert set(body_of(url, [Notice(BEGAN, "db", "db: it fails", 0)])) == members


def test_teams_gets_users_text_only_where_it_applies_no_markup():
    body = body_of(TEAMS[0], [Notice(BEGAN, "db", "db: it fails\n  /[a](b)<at>c</at>{{DATE(d)}}", 0)])
    heading, *lines = body["attachments"][0]["content"]["body"]
    assert heading["text"] == "meshd: Incident began"
    runs = [run for line in lines for run in line["inlines"]]
    assert [run["type"] for run in runs] == ["TextRun", "TextRun"]
    assert runs[1]["text"].startswith("  /[a](b)")
    assert not re.search("[<{]", runs[1]["text"])


@pytest.mark.parametrize("count", [3, 500])
@pytest.mark.parametrize("piece", ["x", "\N{ROCKET}", "x\n"])
@pytest.mark.parametrize(("url", "member"), [(DISCORD, "content"), (f"{DISCORD}/slack", "text")])
def test_discord_gets_every_section_within_its_limit(url, member, piece, count):
    text = (piece * MAX_TEXT_LENGTH)[:MAX_TEXT_LENGTH]
    notices = [Notice(KINDS[number % 4], f"{number:x<253}", text, 0) for number in range(count)]
    content = body_of(url, notices, [notice.name for notice in notices])[member]
    assert len(content.encode("utf-16-le")) <= 2 * 2000
    assert content.count("```") == (6 if count == 3 else 2)
    assert count == 3 or "Incidents that continue: 500" in content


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
    assert len(text_of(notices, [notice.name for notice in notices])) <= 4000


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
