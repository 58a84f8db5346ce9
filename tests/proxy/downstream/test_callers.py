"""``meshd check`` names the callers that a sidecar refuses for lack of mutual TLS, or because of a policy."""

from __future__ import annotations

import pytest

from meshd.app.proxy.reports import recorded_requests
from meshd.control.health.callers import hide_addresses
from meshd.errors import MeshdError
from meshd.net.address import Address
from meshd.net.timers import Timers
from meshd.protocol.messages.health import PROXIES, WARNING, Check, Line
from meshd.protocol.snapshot.matches import Direction
from meshd.proxy.downstream.callers import MAX_REFUSED_CALLERS, MIN_REFUSALS, REFUSAL_TTL, RefusedCallers
from meshd.request.exchange import ConnectionInfo, Denial
from tests.support.builders.resources import app_policy, app_service, document, peer_authentication


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["STRICT", "UNSET"])
async def test_check_names_a_caller_while_it_keeps_trying(mesh, mode):
    async def refused_callers():
        await mesh.sleep(20)
        lines = (await mesh.control.components.api_context.health.answer("")).lines
        return [detail for line in lines if "without a certificate" in line.text for detail in line.details]

    outsider = mesh.outsider()
    mesh.put(peer_authentication(f"{{mtls: {{mode: {mode}}}}}"))
    mesh.put(document("Pod", {"containers": [{"name": "a"}]}, name="legacy", status={"podIP": outsider.ip}))
    await mesh.service("web", port=8080)
    for _ in range(MIN_REFUSALS):
        assert not await refused_callers()
        with pytest.raises(MeshdError):
            await outsider.call("GET http://web/", to=Address(mesh.workload("web").ip, 15006))
    (detail,) = await refused_callers()
    assert detail.startswith(f"the pod default/legacy at {outsider.ip} calls port 8080 (at ")
    await mesh.sleep(REFUSAL_TTL)
    assert not await refused_callers()


async def test_the_number_of_callers_is_limited_and_the_most_frequent_one_stays():
    problems = {}
    callers = RefusedCallers(Timers(), lambda problem: problems.update({problem.resource: problem.text}))
    for number in (0, *range(2 * MAX_REFUSED_CALLERS)):
        for _ in range(MIN_REFUSALS):
            callers.add(f"10.0.0.{number}", 80)
    assert len(list(filter(None, problems.values()))) == MAX_REFUSED_CALLERS
    assert problems["10.0.0.0"] == "10.0.0.0 calls port 80"


ONLY_WORKER = "rules: [{from: [{source: {principals: [cluster.local/ns/default/sa/worker]}}]}]"
API = "cluster.local/ns/default/sa/api"
NO_RULE = Denial("rbac_access_denied_matched_policy[none]", "no ALLOW rule matches")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("protocol", "data", "rules", "reason"),
    [
        ("tcp", b"PING\r\n", ONLY_WORKER, "no ALLOW rule matches: AuthorizationPolicy default/db rule 0"),
        ("tls", b"\x16\x03\x01", "action: DENY, rules: [{}]", "denied by AuthorizationPolicy default/db rule 0"),
        ("other", b"\0\0\0\x08\x04\xd2\x16\x2f", ONLY_WORKER, "no ALLOW rule matches"),
    ],
)
async def test_check_names_a_denied_caller_until_the_policy_changes(mesh, protocol, data, rules, reason):
    async def denied_callers():
        await mesh.sleep(20)
        lines = (await mesh.control.components.api_context.health.answer("")).lines
        return [detail for line in lines if "because of a policy" in line.text for detail in line.details]

    mesh.put(app_service("db", f"{{name: {protocol}, port: 7000}}"))
    mesh.put(app_policy("AuthorizationPolicy", "db", rules, name="db"))
    await mesh.service("db", b"hello", protocol="tcp")
    await mesh.service("api", binds=["db:7000"])
    for _ in range(MIN_REFUSALS):
        assert not await denied_callers()
        connection = await mesh.workload("api").connect("db:7000")
        with pytest.raises(MeshdError):
            await send_and_receive(connection, data)
    (detail,) = await denied_callers()
    assert detail.startswith(f"{API} calls port 7000: {reason}")

    caller_ids, server_ids = [await recorded_ids(mesh.workload(name)) for name in ("api", "db")]
    assert caller_ids == server_ids
    assert len(caller_ids) == MIN_REFUSALS

    mesh.put(app_policy("AuthorizationPolicy", "db", "rules: [{}]", name="db"))
    assert not await denied_callers()


async def send_and_receive(connection, data):
    await connection.send(data)
    await connection.receive()


async def recorded_ids(workload):
    return {
        record.id for record in (await recorded_requests(workload.proxy.program.proxy.parts.data_plane, {})).requests
    }


@pytest.mark.parametrize(
    ("direction", "address", "principal", "denial", "caller"),
    [
        (Direction.INBOUND, "10.0.0.1", "", NO_RULE, "10.0.0.1"),
        (Direction.INBOUND, "8.8.8.8", "", NO_RULE, ""),
        (Direction.INBOUND, "8.8.8.8", API, NO_RULE, API),
        (Direction.GATEWAY, "10.0.0.1", "", NO_RULE, ""),
        (Direction.GATEWAY, "10.0.0.1", API, NO_RULE, API),
        (Direction.INBOUND, "10.0.0.1", API, Denial("ext_authz_error"), ""),
    ],
)
async def test_strangers_and_outages_are_not_reported(direction, address, principal, denial, caller):
    problems = []
    info = ConnectionInfo(direction, Address(address, 1), Address("10.0.0.2", 80), 80, principal)
    RefusedCallers(Timers(), problems.append).add_denied(info, denial, MIN_REFUSALS)
    assert [problem.resource for problem in problems] == ([caller] if caller else [])


def test_a_viewer_sees_no_address_in_the_reason():
    detail = "10.0.0.1 calls port 80: no ALLOW rule matches: source ip: 10.1.0.0/16 != '10.0.0.1' (at db)"
    line = Line(PROXIES, WARNING, "", (detail,), check=Check.REQUESTS)
    assert hide_addresses(line).details == (detail.replace("10.0.0.1", "***"),)
