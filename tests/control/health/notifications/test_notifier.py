"""Control planes with a common state post each event once, while they, their store and the receiver fail."""

import json
import logging

import attrs
import pytest
import trio

from meshd.control.health.notifications.notifier import Notifier
from meshd.control.health.notifications.outbox import CLAIM_TIME
from meshd.control.health.notifications.receiver import PostFailed, Receiver
from meshd.control.health.notifications.settings import NotifySettings
from meshd.control.health.notifications.store import STATE_FILE, NotificationStore
from meshd.control.replicas.agreement import SingleControlPlane
from meshd.net.address import Address
from meshd.net.forward_proxy import ForwardProxy
from tests.control.health.notifications.values import entry, failed_rollout
from tests.control.replicas.nodes import ReplicaNode
from tests.support.fakes.backends import FakeUpstream, answer, hang
from tests.support.fakes.etcd import FakeEtcd
from tests.support.fakes.services import HOST, serve_at

PATH = "/hooks/topsecret?key=private"
URL = f"http://{HOST}{PATH}"


class Site:
    """The receiver, and what all control planes see."""

    def __init__(self, nursery, state, context, webhook):
        self.nursery, self.state, self.context, self.webhook = nursery, state, context, webhook
        self.entries, self.rows, self.scopes = [], [], {}

    def start(self, replica=None, settings=NotifySettings(URL)):
        state, agreement = (replica.state, replica.replica) if replica else (self.state, SingleControlPlane())
        notifier = Notifier(
            receiver=Receiver(settings, self.context),
            store=NotificationStore(state / STATE_FILE, agreement, trio.current_time),
            entries=lambda: self.entries,
            rollouts=lambda: self.rows,
            sender=str(len(self.scopes)),
            started_at=trio.current_time(),
        )
        self.scopes[notifier] = trio.CancelScope()
        self.nursery.start_soon(self._run, notifier)
        return notifier

    async def _run(self, notifier):
        with self.scopes[notifier]:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(notifier.collect)
                nursery.start_soon(notifier.deliver)

    def crash(self, notifier):
        self.scopes[notifier].cancel()

    async def shows(self, *names, seconds=70, ended=False):
        self.entries = [entry(name, trio.current_time(), ended=ended) for name in names]
        await trio.sleep(seconds)

    @property
    def headings(self):
        return [json.loads(request.body)["text"].partition("\n")[0] for request in self.webhook.requests]


@pytest.fixture
async def site(nursery, tmp_path):
    webhook = FakeUpstream()
    return Site(nursery, tmp_path, await serve_at(nursery, webhook, Address(HOST, 80)), webhook)


@pytest.fixture
async def replicas(nursery, tmp_path):
    etcd = FakeEtcd()
    return [await ReplicaNode(etcd, tmp_path / name).start(nursery) for name in ("one", "other")]


BOTH = ["meshd: Incident began", "meshd: Incident ended"]


@pytest.mark.slow
async def test_two_control_planes_with_one_directory(site, autojump_clock):
    site.start()
    site.start()
    await site.shows("db", seconds=10)
    (request,) = site.webhook.requests
    assert (request.method, request.target) == (b"POST", PATH.encode())
    assert request.headers.get(b"content-type") == b"application/json"
    await site.shows("db", ended=True)
    site.rows = [failed_rollout(trio.current_time())]
    await trio.sleep(60)
    assert site.headings == [*BOTH, "meshd: Rollout failed"]


@pytest.mark.slow
@pytest.mark.parametrize("crashing", [0, 1])
async def test_another_replica_sends_the_end(site, autojump_clock, replicas, crashing):
    notifiers = [site.start(replica) for replica in replicas]
    await site.shows("db")
    site.crash(notifiers[crashing])
    await site.shows("db", ended=True)
    assert site.headings == BOTH


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [1, 20])
async def test_a_restart_neither_loses_nor_repeats_a_message(site, autojump_clock, seconds):
    first = site.start()
    await site.shows("db", seconds=seconds)
    site.crash(first)
    site.start()
    await site.shows(seconds=20)
    await site.shows("db")
    await site.shows("db", ended=True, seconds=170)
    assert site.headings == BOTH


@pytest.mark.slow
@pytest.mark.parametrize(("drains", "posts"), [(True, 1), (False, 2)])
async def test_a_sender_that_ends_during_its_post(site, autojump_clock, drains, posts):
    site.webhook.default = answer(delay=3)
    sender = site.start()
    await site.shows("db", seconds=0)
    await trio.sleep(7)
    assert len(site.headings) == 1
    site.start()
    if drains:
        await sender.drain()
    site.crash(sender)
    await trio.sleep(CLAIM_TIME + 10)
    assert len(site.headings) == posts


@pytest.mark.slow
async def test_a_flood_is_one_summary(site, autojump_clock):
    site.start()
    names = [f"service-{number}" for number in range(60)]
    for count in (1, 20, 40, 60):
        await site.shows(*names[:count], seconds=5)
    await trio.sleep(40)
    assert site.headings == ["meshd: Summary of 60 events"]


@pytest.mark.slow
@pytest.mark.parametrize("behaviour", [answer(500), answer(404, b"no_service"), hang()])
async def test_a_failing_receiver_is_in_each_check_and_gets_everything_later(site, autojump_clock, behaviour, caplog):
    site.webhook.default = behaviour
    notifiers = [site.start(), site.start()]
    await site.shows("db")
    await site.shows("db", ended=True, seconds=200)
    for notifier in notifiers:
        (line,) = notifier.check()
        assert (line.state, line.check) == ("warning", "notifications")
    assert 4 <= len(site.headings) <= 10
    assert caplog.text.count("was not delivered") == 1
    site.webhook.default = answer()
    await trio.sleep(80)
    text = json.loads(site.webhook.requests[-1].body)["text"]
    assert text.index("it fails") < text.index("it failed")
    assert [line for notifier in notifiers for line in notifier.check()] == []


@pytest.mark.slow
async def test_retry_after_is_respected(site, autojump_clock):
    site.webhook.default = answer(429, headers=[(b"retry-after", b"120")])
    site.start()
    await site.shows("db", seconds=120)
    assert len(site.headings) == 1
    await trio.sleep(40)
    assert len(site.headings) == 2


@pytest.mark.slow
@pytest.mark.parametrize(("outage", "starts"), [(20, 1), (200, 2)])
async def test_without_the_shared_state(site, autojump_clock, replicas, outage, starts):
    for replica in replicas:
        site.start(replica)
        replica.client.cut = True
    await site.shows("db", seconds=outage)
    for replica in replicas:
        replica.client.cut = False
    await site.shows("db")
    await site.shows("db", ended=True)
    assert site.headings == [BOTH[0]] * starts + [BOTH[1]]


@pytest.mark.slow
async def test_a_state_that_cannot_be_written_silences_nothing(site, autojump_clock):
    (site.state / "notifications").touch()
    site.start()
    await site.shows("db", seconds=60)
    assert site.headings == BOTH[:1]
    (site.state / "notifications").unlink()
    await site.shows("db")
    await site.shows("db", ended=True)
    assert site.headings == BOTH


async def test_the_file_with_the_url_may_come_later(site, autojump_clock, caplog):
    path = site.state / "url"
    notifier = site.start(settings=NotifySettings(url_file=path))
    await site.shows("db", seconds=10)
    assert "cannot be read: No such file" in next(notifier.check()).details[0]
    path.write_text(PATH)
    await trio.sleep(3)
    assert "has no valid URL" in next(notifier.check()).details[0]
    assert "topsecret" not in str([vars(record) for record in caplog.records])
    path.write_text(f"{URL}\n")
    await trio.sleep(3)
    assert (site.headings, list(notifier.check())) == (BOTH[:1], [])


@pytest.mark.parametrize(
    ("behaviour", "reason"),
    [
        (answer(404, f"Cannot POST {PATH}".encode()), "status 404; check the URL"),
        (answer(400, b'{"message": "invalid webhook topsecret"}'), "status 400; check the URL"),
        (answer(403, b"topsecret"), "status 403; check the URL"),
        (answer(410, b"channel_is_archived"), "status 410: channel_is_archived"),
        (answer(308, headers=[(b"location", f"https://{HOST}{PATH}".encode())]), "check the URL and its scheme"),
        (answer(400, b'Unknown name "x"'), "status 400; it does not accept the message, which has the format of Slack"),
        (answer(413, b"1 token too many"), "status 413; it does not accept the message"),
        (answer(200, b"Microsoft Teams endpoint returned HTTP error 429"), "could not post the message"),
        (hang(), "timeout after 10 s"),
    ],
)
async def test_no_error_repeats_the_url(site, autojump_clock, behaviour, reason, caplog):
    caplog.set_level(logging.DEBUG)
    site.webhook.default = behaviour
    receiver = Receiver(NotifySettings(URL), site.context)
    with pytest.raises(PostFailed, match=reason) as raised:
        await receiver.post([])
    shown = f"{raised.value} {receiver.settings} {[vars(record) for record in caplog.records]}"
    assert "topsecret" not in shown
    assert "private" not in shown


async def test_the_forward_proxy_is_used(site, autojump_clock):
    context = attrs.evolve(site.context, forward_proxy=ForwardProxy(f"{HOST}:80"))
    site.webhook.default = answer(407)
    with pytest.raises(PostFailed, match="HTTPS_PROXY") as raised:
        await Receiver(NotifySettings(f"https://chat.test{PATH}"), context).post([])
    assert "topsecret" not in str(raised.value)


@pytest.mark.parametrize(("query", "sent"), [("", "wait=true"), ("?wait=false&thread_id=2", "thread_id=2&wait=true")])
async def test_discord_must_confirm_that_it_has_saved_the_message(site, query, sent):
    await Receiver(NotifySettings(f"http://{HOST}/api/webhooks/1/token{query}"), site.context).post([])
    assert [request.target.decode() for request in site.webhook.requests] == [f"/api/webhooks/1/token?{sent}"]
