"""A control plane that is slow, wrong or hostile: the last good configuration stays, and the agent stays calm."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
import trio

from meshd.certs.authority import Subject
from meshd.certs.x509.ca_keys import make_root
from meshd.net.http.abc import ServerStream
from meshd.net.http.headers import ResponseHead
from meshd.protocol.messages.proxy import BundleResponse, CertificateResponse, write
from meshd.protocol.snapshot import decoder, encoder, merkle
from tests.support.mesh.control import (
    LOCAL_SECRET,
    Launch,
    Respond,
    RunningAgent,
    RunningControl,
    WallClock,
    at_path,
    fixed_response,
    mark_of,
    snapshot,
)


def etag(body: bytes) -> str:
    return f'"{merkle.digest(body)}"'


async def cut_short(stream: ServerStream) -> None:
    await stream.respond(ResponseHead(200, length=1000), b"{", end=False)
    stream.abort(ConnectionResetError())


async def drip(stream: ServerStream) -> None:
    await stream.respond(ResponseHead(200, length=1000), b"{", end=False)
    for _ in range(999):
        await trio.sleep(1)
        await stream.send(b" ")


async def without_end(stream: ServerStream) -> None:
    await stream.respond(ResponseHead(200, length=None), b" ", end=False)
    while True:
        await stream.send(b" " * 60_000)


async def declare_too_much(stream: ServerStream) -> None:
    await stream.respond(ResponseHead(200, length=10**12), b"", end=False)
    await trio.sleep_forever()


async def hang(stream: ServerStream) -> None:
    await trio.sleep_forever()


ALIEN = encoder.encode(snapshot("alien", trust_domain="other.example"))
NOT_JSON = b'{"branches": {'
DEEP = b'{"branches":' + b"[" * 60_000

GARBAGE = {
    "a manifest that is not what its version says": fixed_response(200, b"{}", etag=etag(b"[]")),
    "no version": fixed_response(200, b"{}"),
    "truncated JSON": fixed_response(200, NOT_JSON, etag=etag(NOT_JSON)),
    "another schema": fixed_response(200, b'{"x":1}', etag=etag(b'{"x":1}')),
    "nested too deeply": fixed_response(200, DEEP, etag=etag(DEEP)),
    "cut short": cut_short,
    "one byte a second": drip,
    "no end": without_end,
    "no answer": hang,
    "a size that is declared too large": declare_too_much,
    "unchanged, but not from what we have": fixed_response(304, etag='"' + "0" * 64 + '"'),
    "an error": fixed_response(500, b"oops"),
    "an error in the protocol's form": fixed_response(503, json.dumps({"code": "x", "message": "y"}).encode()),
    "too many requests": fixed_response(429, b"{}", retry_after="7"),
    "a redirect": fixed_response(307, location="https://elsewhere/v1/config"),
    "a compressed response": fixed_response(200, b"{}", etag=etag(b"{}"), content_encoding="gzip"),
    "an empty answer": fixed_response(204),
    "another mesh's configuration": fixed_response(200, ALIEN.manifest, etag=f'"{ALIEN.version}"'),
}


@pytest.mark.slow
@pytest.mark.parametrize("what", GARBAGE)
@pytest.mark.sample(5)
async def test_garbage_is_refused_as_a_whole(
    what: str, control: RunningControl, caplog: pytest.LogCaptureFixture, sidecar: RunningAgent
) -> None:
    control.interfere = at_path("/v1/config", GARBAGE[what])
    # The poll that waits already gets an honest answer; the next ones do not.
    control.publish(reviews=snapshot("two"))
    await trio.sleep(1)
    good = sidecar.agent.status.version
    control.publish(reviews=snapshot("three"))
    control.requests.clear()
    await trio.sleep(180)
    assert sidecar.failure is None
    assert [mark_of(each) for each in sidecar.applied] == ["one", "two"]
    assert sidecar.agent.status.version == good
    assert sidecar.agent.status.problem
    assert sidecar.agent.status.ready, "what it has is good"
    polls = [when for when, path in control.requests if path == "/v1/config"]
    assert 3 <= len(polls) <= 70, "goes on asking, with pauses"
    control.interfere = None
    await trio.sleep(80)
    assert [mark_of(each) for each in sidecar.applied] == ["one", "two", "three"]
    assert sidecar.agent.status.problem == ""
    warnings = [record for record in caplog.records if record.levelname == "WARNING"]
    assert len(warnings) <= 3, "a line for each new problem, not for each try"


@pytest.mark.slow
@pytest.mark.parametrize(
    "parts",
    [
        fixed_response(200, b"{}\n"),
        fixed_response(200, b"\n" * 1000),
        fixed_response(200, b""),
        fixed_response(404, b'{"code":"no_part","message":"gone"}'),
        cut_short,
    ],
)
async def test_wrong_parts_leave_the_last_good_configuration(
    parts: Respond, control: RunningControl, launch: Launch, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Then they do not come with the manifest.
    monkeypatch.setattr("meshd.agent.poller.MAX_INLINE_SIZE", 0)
    sidecar = launch(control)
    await trio.sleep(1)
    control.interfere = at_path("/v1/parts", parts)
    control.publish(reviews=snapshot("two"))
    await trio.sleep(60)
    assert sidecar.failure is None
    assert [mark_of(each) for each in sidecar.applied] == ["one"]
    control.interfere = None
    await trio.sleep(60)
    assert [mark_of(each) for each in sidecar.applied] == ["one", "two"]


@pytest.mark.slow
async def test_unchanged_without_waiting_does_not_keep_us_busy(control: RunningControl, sidecar: RunningAgent) -> None:
    control.interfere = at_path("/v1/config", fixed_response(304, etag=f'"{sidecar.agent.status.version}"'))
    await trio.sleep(40)
    control.requests.clear()
    await trio.sleep(100)
    polls = [path for _, path in control.requests if path == "/v1/config"]
    assert 50 <= len(polls) <= 150, "about one a second"
    assert sidecar.failure is None


async def test_an_older_answer_of_the_same_control_plane_is_refused(
    control: RunningControl, sidecar: RunningAgent
) -> None:
    old = control.publisher.current(next(iter(control.nodes)).scope)
    assert old is not None
    control.publish(reviews=snapshot("two"))
    await trio.sleep(1)
    control.interfere = at_path(
        "/v1/config", fixed_response(200, old.manifest, etag=f'"{old.version}"', meshd_generation="epoch1.1")
    )
    # The poll that waits already gets an honest answer; the next ones do not.
    control.publish(reviews=snapshot("three"))
    await trio.sleep(60)
    assert [mark_of(each) for each in sidecar.applied] == ["one", "two", "three"]
    assert "sent an older configuration than before" in sidecar.agent.status.problem


@pytest.mark.slow
@pytest.mark.parametrize(
    "reply",
    [
        b"",
        b"[]",
        b'{"chain": 1}',
        json.dumps({"chain": "x", "bundle": "y", "trust_domain": "cluster.local", "spiffe_id": "z"}).encode(),
    ],
)
async def test_garbage_for_a_certificate_ends_the_start_with_one_line(
    reply: bytes, control: RunningControl, launch: Launch
) -> None:
    control.interfere = at_path("/v1/certificates", fixed_response(200, reply))
    sidecar = launch(control)
    await sidecar.ended.wait()
    assert str(sidecar.failure).startswith("cannot join the mesh at control:15012: ")
    assert "\n" not in str(sidecar.failure)


async def test_a_certificate_for_another_key_is_refused(control: RunningControl, launch: Launch) -> None:
    other = control.authority.make_identity(Subject("spiffe://cluster.local/ns/default/sa/reviews"))
    body = write(CertificateResponse(other.chain_pem, other.bundle_pem, "cluster.local", other.spiffe_id))
    control.interfere = at_path("/v1/certificates", fixed_response(200, body))
    sidecar = launch(control)
    await sidecar.ended.wait()
    assert "the certificate does not belong to the key in the request" in str(sidecar.failure)


async def test_alien_roots_do_not_replace_ours(
    control: RunningControl, clock: WallClock, sidecar: RunningAgent
) -> None:
    alien = make_root("cluster.local", clock())
    control.interfere = at_path(
        "/v1/bundle", fixed_response(200, write(BundleResponse("cluster.local", alien.certificate_pem)))
    )
    (control.state / "roots" / "more.pem").write_text(alien.certificate_pem)
    control.authority.reload()
    control.publisher.wake()
    await trio.sleep(60)
    identity = sidecar.agent.identity.current
    assert identity is not None
    assert identity.bundle_pem.count("BEGIN") == 1
    assert "another CA" in sidecar.agent.status.problem
    assert sidecar.failure is None


@pytest.mark.slow
async def test_renewal_that_fails_is_tried_again_and_alarms(
    control: RunningControl, launch: Launch, caplog: pytest.LogCaptureFixture
) -> None:
    sidecar = launch(control, certificate_ttl=3600)
    await trio.sleep(1)
    first = sidecar.agent.identity.current
    assert first is not None
    control.interfere = at_path("/v1/certificates", fixed_response(500))
    await trio.sleep(2000)
    tries = [path for _, path in control.requests].count("/v1/certificates")
    assert 3 < tries < 30
    assert not [record for record in caplog.records if record.levelname == "ERROR"]
    await trio.sleep(1000)
    assert [record for record in caplog.records if record.levelname == "ERROR" and record.message == "renewal failed"]
    assert sidecar.agent.status.certificate == "alarm"
    await trio.sleep(800)
    assert sidecar.agent.status.certificate == "expired"
    assert not sidecar.agent.status.ready
    assert sidecar.failure is None
    control.interfere = None
    await trio.sleep(120)
    assert sidecar.agent.status.ready, "its latest key gets a new certificate"


@pytest.mark.slow
async def test_a_local_credential_heals_an_expired_certificate(control: RunningControl, launch: Launch) -> None:
    sidecar = launch(control, token=LOCAL_SECRET, service_account="reviews", certificate_ttl=600)
    await trio.sleep(1)
    assert sidecar.agent.status.ready, sidecar.agent.status
    control.interfere = at_path("/v1/certificates", fixed_response(500))
    await trio.sleep(700)
    assert sidecar.agent.status.certificate == "expired"
    control.interfere = None
    await trio.sleep(90)
    assert sidecar.agent.status.ready


@pytest.mark.slow
async def test_a_renewed_token_file_heals_an_expired_certificate(
    control: RunningControl, launch: Launch, tmp_path: Path
) -> None:
    file = tmp_path / "token"
    file.write_text(control.token())
    # The command reads the file once, to check it.
    given = {"token": file.read_text(), "token_file": file, "trust_bundle": control.authority.bundle.pem}
    sidecar = launch(**given, certificate_ttl=600)
    await trio.sleep(1)
    assert sidecar.agent.status.ready, sidecar.agent.status
    control.interfere = at_path("/v1/certificates", fixed_response(500))
    await trio.sleep(700)
    assert sidecar.agent.status.certificate == "expired"
    control.interfere = None
    await control.issuer.forget_keys(lambda _: True)
    file.unlink()
    await trio.sleep(90)
    assert sidecar.agent.status.certificate == "expired", "the first token is used up"
    file.write_text(f"{control.token()}\n")
    await trio.sleep(90)
    assert sidecar.agent.status.ready


@pytest.mark.slow
@pytest.mark.usefixtures("expected_bugs")
async def test_a_bug_while_reading_does_not_end_the_proxy(
    control: RunningControl, monkeypatch: pytest.MonkeyPatch, sidecar: RunningAgent
) -> None:

    def broken(*_: object, **__: object) -> object:
        raise ZeroDivisionError

    monkeypatch.setattr(decoder, "decode", broken)
    control.publish(reviews=snapshot("two"))
    await trio.sleep(5)
    assert sidecar.failure is None
    assert "internal error while reading: ZeroDivisionError" in sidecar.agent.status.problem
    monkeypatch.undo()
    await trio.sleep(10)
    assert [mark_of(each) for each in sidecar.applied] == ["one", "two"]


@pytest.mark.slow
async def test_cut_at_any_moment_it_comes_back(control: RunningControl, sidecar: RunningAgent) -> None:
    """Every connection is cut after a while that grows by one wire's worth each time."""
    for round_ in range(30):
        control.publish(reviews=snapshot(f"v{round_}"))
        for _ in range(round_):
            await trio.lowlevel.checkpoint()
        for wire_ in control.network.wires:  # type: ignore[attr-defined]
            wire_.cut()
        await trio.sleep(3)
        assert sidecar.failure is None
        assert mark_of(sidecar.applied[-1]) == f"v{round_}"
    assert control.listener.statistics()["connections"] <= 3


async def test_a_loading_filter_delays_only_the_confirmation(control: RunningControl, launch: Launch) -> None:
    def status() -> tuple[str, str]:
        [row] = control.nodes.rows(control.api.polling.version_of)
        return row.status, row.reason

    loading = ""
    sidecar = launch(control, callbacks={"unconfirmed_reason": lambda: loading})
    await trio.sleep(1)
    loading = "a filter is loading"
    # The last change returns to the confirmed version.
    for mark in ("two", "three", "one"):
        control.publish(reviews=snapshot(mark))
        await trio.sleep(2)
        assert mark_of(sidecar.applied[-1]) == mark
        assert status() in {("STALE", loading), ("NEVER", loading)}
    loading = ""
    await trio.sleep(2)
    assert status() == ("SYNCED", "")


async def test_a_starting_sidecar_is_the_last_choice(control: RunningControl, sidecar: RunningAgent) -> None:
    for is_starting in (True, False):
        sidecar.agent.set_starting(is_starting=is_starting)
        await trio.sleep(1)
        [registration] = [workload.registration for workload in control.nodes.workloads]
        assert (registration.healthy, registration.failure, bool(registration.problem)) == (True, "", is_starting)
