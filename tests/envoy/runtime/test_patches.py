"""Which results of patches Envoy may get while a module loads, and after a rejection."""

from __future__ import annotations

import json

import attrs
import trio

from meshd.envoy.resources import LISTENERS, Resources, discovery_response
from meshd.envoy.runtime.patches import EnvoyPatcher
from meshd.protocol.snapshot.envoy import EnvoyPatch, EnvoyPatches
from meshd.protocol.snapshot.root import Snapshot


def with_patch(value):
    return Snapshot(envoy=EnvoyPatches((EnvoyPatch("EnvoyFilter a/b", "", "HTTP_FILTER", "ADD", json.dumps(value)),)))


def with_module(url):
    return with_patch({"vm_config": {"code": {"remote": {"http_uri": {"uri": url}}}}})


def with_routes(content):
    others = {LISTENERS: discovery_response("listeners", []), ("routes", "r"): discovery_response("routes", [content])}
    return Resources("", {}, others)


async def test_only_a_change_of_routes_waits_for_a_new_module(tmp_path, nursery):
    loaded = trio.Event()

    async def load(module):
        if module.url == "slow":
            await trio.sleep_forever()
        return b"code"

    patcher = EnvoyPatcher(tmp_path, load, lambda _problem: None)
    patcher.apply(with_routes(b"1"), with_module("first"))
    nursery.start_soon(patcher.run, loaded.set)
    await loaded.wait()
    for routes, url, waits in ((b"1", "slow", False), (b"2", "slow", True), (b"2", "first", False)):
        patcher.apply(with_routes(routes), with_module(url))
        assert patcher.holds_back is waits


def test_a_patch_that_has_worked_is_no_suspect_and_a_report_outlasts_a_second_trial(tmp_path):
    reports = []
    patcher = EnvoyPatcher(tmp_path, None, lambda problem: reports.append(bool(problem.text)))
    resources, snapshot = with_routes(b"1"), with_patch({})
    patcher.apply(resources, snapshot)
    patcher.record_acceptance()
    assert not patcher.reject("listeners", "invalid", only_suspects=True)
    assert patcher.reject("listeners", "invalid")
    patcher.apply(resources, snapshot)
    patcher.record_acceptance()
    patcher.apply(attrs.evolve(resources, clusters={"new": b"{}"}), snapshot)
    assert reports == [True]
    patcher.record_acceptance()
    assert reports == [True, False]
