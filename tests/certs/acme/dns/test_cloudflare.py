"""The requests to Cloudflare, against a small server that follows its documentation."""

from __future__ import annotations

import json
from itertools import count
from urllib.parse import parse_qsl, urlsplit

import attrs
import pytest

from meshd.certs.acme.dns.abc import TxtRecord
from meshd.certs.acme.dns.cloudflare import PAGE_SIZE, Cloudflare
from meshd.certs.acme.problems import AcmeError
from meshd.certs.tls.clients import client_context
from meshd.net.forward_proxy import ForwardProxy
from meshd.net.memory import StaticResolver
from tests.support.system.http import Handler, ThreadedServer

TOKEN = "a-token-of-the-user"
RECORD = TxtRecord("example.com", "_acme-challenge.example.com", "value")
RECORDS = "/client/v4/zones/z1/dns_records"


class Api(Handler):
    def answer(self):
        url, records, body = urlsplit(self.path), self.server.records, self.read_body()
        query = dict(parse_qsl(url.query))
        self.server.methods.append(self.command)
        if self.server.is_limited:
            return self.fail(429, 971, "Please wait and consider throttling your request speed")
        if self.headers["authorization"] != f"Bearer {TOKEN}":
            return self.fail(403, 9109, f"Invalid access token {self.headers['authorization']}")
        if statuses := self.server.failures.get(self.command):
            return self.fail(statuses.pop(), 1000, "Failed")
        if url.path == "/client/v4/zones":
            return self.succeed([{"id": "z1", "name": "example.com"}] * (query["name"] == "example.com"))
        if self.command == "POST" and url.path == RECORDS:
            if json.loads(body) in records.values():
                return self.fail(400, 81058, "An identical record already exists.")
            records[f"r{next(self.server.ids)}"] = json.loads(body)
            return self.succeed({})
        if self.command == "DELETE":
            del records[url.path.removeprefix(f"{RECORDS}/")]
            return self.succeed({})
        size, page = int(query["per_page"]), int(query["page"])
        found = [{"id": key, **each} for key, each in records.items() if each["name"] == query["name.exact"]]
        return self.succeed(found[size * (page - 1) : size * page])

    def succeed(self, result):
        self.reply(200, json.dumps({"success": True, "errors": [], "result": result}).encode())

    def fail(self, status, code, message):
        failure = {"success": False, "errors": [{"code": code, "message": message}], "result": None}
        self.reply(status, json.dumps(failure).encode(), self.server.headers)

    do_GET = do_POST = do_DELETE = answer


@pytest.fixture
def api():
    with ThreadedServer(Api) as server:
        server.records, server.ids, server.is_limited = {}, count(), False
        server.failures, server.methods, server.headers = {}, [], ()
        yield server


def provider(api, deps, token=TOKEN):
    return Cloudflare(lambda: token, client_context(deps), f"{api.url}/client/v4/")


async def test_a_change_keeps_other_values_and_may_be_repeated(api, deps):
    others = {f"o{each}": {"name": RECORD.name, "content": f"value{each}"} for each in range(PAGE_SIZE + 1)}
    api.records |= others
    cloudflare = provider(api, deps)
    for _ in range(2):
        await cloudflare.add(RECORD)
        assert api.records == others | {"r0": {"type": "TXT", "name": RECORD.name, "content": '"value"', "ttl": 60}}
    for _ in range(2):
        await cloudflare.remove(RECORD)
        assert api.records == others


@pytest.mark.parametrize(
    ("token", "zone", "message"),
    [
        ("another-token", "example.com", r"403: Invalid access token Bearer [*]{3} \(code 9109\); .* DNS:Edit"),
        ("dns_cloudflare_api_token = another-token", "example.com", "provide only the token"),
        *((each, "example.com", "provide only the token") for each in ("", "another-token\nx", "another-tokené")),
        (TOKEN, "example.org", "no active zone example.org"),
    ],
)
async def test_errors_name_the_cause_without_the_token(api, deps, token, zone, message):
    with pytest.raises(AcmeError, match=message) as raised:
        await provider(api, deps, token).add(attrs.evolve(RECORD, zone=zone))
    assert "another-token" not in str(raised.value)


@pytest.mark.parametrize(("headers", "delay"), [((), 300), ([("retry-after", "100")], 100)])
async def test_a_rate_limit_delays_the_order(api, deps, headers, delay):
    api.is_limited, api.headers = True, headers
    with pytest.raises(AcmeError, match="429") as raised:
        await provider(api, deps).add(RECORD)
    assert (raised.value.retry_after, raised.value.outage) == (delay, True)


@pytest.mark.parametrize(("method", "change"), [("POST", Cloudflare.add), ("DELETE", Cloudflare.remove)])
async def test_a_change_is_repeated_after_an_outage_and_a_refusal_is_an_error(api, deps, method, change):
    api.records["r"], api.failures[method] = {"name": RECORD.name, "content": RECORD.value}, [400, 502]
    with pytest.raises(AcmeError, match=r"400: Failed \(code 1000\)") as raised:
        await change(provider(api, deps), RECORD)
    assert (raised.value.retry_after, "DNS:Edit" in str(raised.value)) == (0, False)


async def test_a_record_that_another_process_has_just_removed_is_no_error(api, deps):
    api.records["r"], api.failures["DELETE"] = {"name": RECORD.name, "content": RECORD.value}, [404]
    await provider(api, deps).remove(RECORD)
    assert api.methods == ["GET", "GET", "DELETE"]


async def test_the_forward_proxy_applies(deps):
    context = attrs.evolve(client_context(deps), forward_proxy=ForwardProxy("invalid://"), resolver=StaticResolver())
    with pytest.raises(AcmeError, match="HTTPS_PROXY is invalid"):
        await Cloudflare(lambda: TOKEN, context, "https://api.test/").add(RECORD)
