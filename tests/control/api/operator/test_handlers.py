"""What operators are shown of a proxy's configuration."""

from __future__ import annotations

import json

import pytest

from meshd.protocol.snapshot.codec import Codecs
from meshd.protocol.snapshot.root import Snapshot
from tests.support.mesh.control import LOCAL_SECRET, RunningControl, snapshot
from tests.support.mesh.control_client import REGISTRATION, Answer, Client, identity_of, registered_client


async def ask(control: RunningControl, proxy: str) -> Answer:
    return await Client(control).ask(
        "POST", "/v1/configuration", {"proxy": proxy}, authorization=f"Bearer {LOCAL_SECRET}"
    )


@pytest.fixture
async def shown(control: RunningControl) -> RunningControl:
    control.publish(reviews=snapshot("one"))
    for name in ("reviews-1", "reviews-2", "late-1"):
        await registered_client(control, node=name)
    return control


@pytest.mark.slow
@pytest.mark.parametrize("name", ["reviews-1.default", "reviews-1", "late"])
async def test_the_configuration_of_a_proxy(shown: RunningControl, name: str) -> None:
    answer = await ask(shown, name)
    found: Snapshot = Codecs().of(Snapshot).read(json.loads(answer.json["snapshot"]), "")
    assert set(found.clusters) == set(snapshot("one").clusters)


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize(
    ("name", "words"),
    [
        ("review-1.default", "there is no proxy 'review-1.default'; did you mean \"reviews-1.default\"?"),
        ("reviews", "'reviews' matches several proxies: reviews-1.default, reviews-2.default"),
        ("", "there is no proxy ''"),
    ],
)
async def test_nobody_of_that_name(shown: RunningControl, name: str, words: str) -> None:
    answer = await ask(shown, name)
    assert (answer.status, words in answer.json["message"]) == (400, True), answer.json


async def test_proxies_report_certificates_from_files(control: RunningControl) -> None:
    proxy = Client(control, identity_of(control))
    report = json.dumps({"rows": [{"name": "file-cert:/a.crt~/a.key", "chain": "PEM", "new": 1}]})
    answer = await proxy.ask("PUT", "/v1/registration", REGISTRATION, meshd_node="reviews-1", meshd_certificates=report)
    assert answer.status == 200
    (node,) = control.nodes
    assert [(each.name, each.chain) for each in node.certificates.rows] == [("file-cert:/a.crt~/a.key", "PEM")]
    await proxy.ask("PUT", "/v1/registration", REGISTRATION, meshd_node="reviews-1")
    assert node.certificates.rows == ()
