"""A ProxyConfig changes the limits, the log and the certificate of a running proxy."""

import gc
import json
import types

import attrs
import pytest
import trio

from meshd.app.proxy.limits import effective_limits
from meshd.app.proxy.variables import CurrentSettings, with_variables
from meshd.app.settings import Logging, SidecarSettings
from meshd.proxy.flags import SIDECAR, Limits, Setting, fields, parse, with_settings
from meshd.proxy.variables import read_variables
from meshd.testing import respond
from tests.support.builders.resources import resource

LARGE = {"x-large": "a" * 20_000}


def proxy_config(app="", **variables):
    spec = {"environmentVariables": variables} | ({"selector": {"matchLabels": {"app": app}}} if app else {})
    namespace = "default" if app else "istio-system"
    return resource(
        "ProxyConfig", app or "mesh", json.dumps(spec), namespace=namespace, api="networking.istio.io/v1beta1"
    )


def combine(settings, environment=(), **variables):
    def compute(settings):
        return effective_limits(SIDECAR, settings, 1_000_000, 1)

    return with_variables(CurrentSettings(settings, compute(settings)), tuple(variables.items()), compute, environment)


@pytest.mark.slow
async def test_a_limit_applies_to_open_connections_and_ends_with_its_resource(mesh):
    web, api = await mesh.service("web"), await mesh.service("api", respond(200, delay=20.0), protocol="http2")

    async def status(headers):
        return (await mesh.call("web", "GET http://api/", headers=headers)).status

    async def running():
        assert await status({}) == 200

    assert (await status({}), await status(LARGE)) == (200, 200)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(running)
        await mesh.sleep(1)
        await mesh.apply(
            proxy_config(MESHD_SIDECAR_LIMIT="recorded=8m"), proxy_config("api", MESHD_SIDECAR_LIMIT="max-head=8k")
        )
    await mesh.sleep(10)
    assert (await status(LARGE), await status({})) == (503, 200), "the sidecar of api resets the stream"
    assert [each.workload.proxy.engine.deps.recorder.max_size >> 20 for each in (web, api)] == [8, 8]
    await mesh.apply(proxy_config("api"))
    await mesh.sleep(10)
    assert await status(LARGE) == 200


@pytest.mark.slow
async def test_one_service_gets_another_certificate_lifetime_at_once(mesh):
    web, api = await mesh.service("web"), await mesh.service("api")

    async def hours_left():
        await mesh.sleep(5)
        return [round((each.workload.proxy.identity.not_after - mesh.wall_clock()) / 3600) for each in (web, api)]

    await mesh.apply(proxy_config("api", SECRET_TTL="14d"))
    assert await hours_left() == [24, 14 * 24]
    serial = api.workload.proxy.identity.serial
    await api.workload.proxy.restart()
    await mesh.sleep(5)
    assert api.workload.proxy.identity.serial == serial
    await mesh.apply(proxy_config("api"))
    assert await hours_left() == [24, 24]


@pytest.mark.slow
async def test_no_part_of_a_proxy_keeps_an_old_limit(mesh):
    """Each limit gets a value that nothing else has, so a copy can be found."""
    gateway = await mesh.gateway(tunnels=True)
    await mesh.service("api")
    numbers = [name for name, field in fields().items() if not isinstance(field.default, bool)]

    def limits(first):
        return with_settings(Limits(), (Setting(name, first + index) for index, name in enumerate(numbers)))

    def reachable_numbers():
        engine = gateway.proxy.engine
        seen, waiting, found = set(), [engine, *engine.deps.limit_watchers], set()
        while waiting:
            each = waiting.pop()
            if isinstance(each, int | float):
                found.add(each)
            elif id(each) not in seen and not isinstance(each, type | types.ModuleType | types.FunctionType):
                seen.add(id(each))
                if not type(each).__module__.startswith(
                    ("trio", "meshd.testing", "meshd.net.memory", "meshd.net.timers")
                ):
                    waiting += gc.get_referents(each)
        return found

    start = attrs.astuple(gateway.proxy.engine.deps.limits, recurse=False)
    assert {20_000, 1000, 4096} <= set(start) & reachable_numbers()
    gateway.proxy.engine.set_limits(limits(987_654_000))
    gateway.proxy.engine.set_limits(limits(876_543_000))
    found = reachable_numbers()
    assert {876_543_000 + index for index in range(len(numbers))} <= found
    assert [name for index, name in enumerate(numbers) if 987_654_000 + index in found] == []


def test_the_flags_of_the_proxy_have_priority():
    settings = SidecarSettings(
        limits=(parse("max-head=8k"),), default_limits=(parse("endpoint-wait=15"),), logging=Logging(level="error")
    )
    current = combine(
        settings,
        MESHD_SIDECAR_LIMIT="max-head=96k  max-headers=500\nendpoint-wait=0",
        MESHD_SIDECAR_LOG_LEVEL="debug",
        MESHD_SIDECAR_LOG_FORMAT="JSON",
    )
    limits = current.limits
    assert (limits.http.max_head, limits.http.max_headers, limits.proxy.endpoint_wait) == (8192, 500, 0)
    assert current.settings.logging == Logging("json", "error")
    assert current.problems == {}
    assert combine(settings).limits.proxy.endpoint_wait == 15


def test_a_variable_without_an_effect_is_reported():
    variables = {"MESHD_SIDECAR_LIMIT": "max-haed=96k max-headers=500", "MESHD_SIDECAR_WORKERS": ""}
    current = combine(SidecarSettings(), **variables)
    assert current.limits.http.max_headers == 500
    assert "did you mean max-head?" in current.problems["MESHD_SIDECAR_LIMIT"]
    assert "needs it at its start" in current.problems["MESHD_SIDECAR_WORKERS"]
    assert "MESHD_SIDECAR_WORKERS" not in combine(SidecarSettings(), {"MESHD_SIDECAR_WORKERS"}, **variables).problems


def test_envoy_keeps_the_limits_of_its_start():
    current = combine(SidecarSettings(envoy="envoy"), MESHD_SIDECAR_LIMIT="max-headers=500")
    assert current.limits.http == SIDECAR.http
    assert "Envoy needs it at its start" in current.problems["MESHD_SIDECAR_LIMIT"]
    injected = SidecarSettings(envoy="envoy", limits=(parse("max-headers=500"),))
    assert combine(injected, MESHD_SIDECAR_LIMIT="max-headers=500").problems == {}


@pytest.mark.parametrize(
    ("text", "seconds"), [("14d", 14 * 86400), ("24h0m0s", 86400), ("1m", 60), ("59s", 0), ("91d", 0), ("3600", 0)]
)
def test_certificate_lifetimes(text, seconds):
    variables = read_variables([("SECRET_TTL", text)])
    assert (variables.certificate_ttl, bool(variables.problems)) == (seconds, not seconds)
