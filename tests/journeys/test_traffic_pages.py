"""The examples of docs/traffic/ work. Each test has the name of its page."""

from __future__ import annotations

import textwrap
from datetime import UTC, datetime
from pathlib import Path

import pytest

from meshd.analysis.repository.selection import Request
from meshd.config.kinds.problems import Level
from tests.journeys.example_mesh import (
    GATEWAY,
    LOCATION,
    SIDECAR,
    STATUS,
    command,
    play_in_example_mesh,
    reloaded,
    rules,
    save,
)
from tests.support.builders.analysis import analyse
from tests.support.system.pages import example, needs_curl, play, read_page, steps
from tests.support.system.paths import EXAMPLES

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300), needs_curl]

VERSIONS = f'{SIDECAR} "http://shop/?[1-60]" | cut -d " " -f 1 | sort -u | xargs'
STATUSES = f'{SIDECAR} {STATUS} "http://shop/?[1-60]" | sort | uniq -c | xargs'
BOTH_VERSIONS = rules("- route: [{destination: {host: shop}}]\n")
# Two tokens of an issuer that exists only here, for the plans `gold` and `free`.
ISSUER = """\
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: customers, namespace: istio-system}
spec:
  selector: {matchLabels: {istio: ingressgateway}}
  jwtRules:
  - issuer: https://login.example
    jwks: '{"keys": [{"kty": "OKP", "crv": "Ed25519", "x": "y779Y3COqtZaiuMGjX4fiDbvKqK2Tj9IADNiqwvRztc"}]}'
"""
GOLD = (
    "eyJhbGciOiJFZERTQSJ9.eyJpc3MiOiJodHRwczovL2xvZ2luLmV4YW1wbGUiLCJjdXN0b21lciI6ImFjbWUiLCJwbGFuIjoiZ29sZCIsImV4cCI6"
    "NDEwMjQ0NDgwMH0.xgguaTgYn3U3leYoExVx1fJR-g1IxYk-FAQ_rlRPk95fTfmL-rVnttyTPSZvDQwyWvjPK8GKBBTqf1F1llFUCA"
)
FREE = (
    "eyJhbGciOiJFZERTQSJ9.eyJpc3MiOiJodHRwczovL2xvZ2luLmV4YW1wbGUiLCJjdXN0b21lciI6ImNvcm5lci1zaG9wIiwicGxhbiI6ImZyZWUi"
    "LCJleHAiOjQxMDI0NDQ4MDB9.dY9q4znxrfD9AK71pu9BfdaW3F9Yn0K1jcw78CyWafTrQ4LwyTdFqYgMLIpopYS1o0krCCk3sS_SZS9XK9ylAA"
)


def test_routing(environ: dict[str, str], tmp_path: Path) -> None:
    text = (
        read_page("traffic/routing.md").partition("## Try the examples")[0]
        + command(f'{SIDECAR} --header "x-beta: yes" http://shop/', "v2 /")
        + command(f'{SIDECAR} --cookie "a=1; beta=yes" http://shop/', "v2 /")
        + command(f"{SIDECAR} http://shop/new/cart", "v2 /new/cart")
        + command(f"{SIDECAR} http://shop/", "v1 /")
        + command("meshd analyze mesh && meshd explain GET http://shop/cart -f mesh")
    )
    play_in_example_mesh(text, environ, tmp_path)


def test_canary(environ: dict[str, str], tmp_path: Path) -> None:
    canary = example("traffic/canary.md", "weight: 100")
    shifted = canary.replace("weight: 100", "weight: 95").replace("weight: 0", "weight: 5")
    text = (
        command("rm mesh/rule.yaml")
        + save("mesh/route.yaml", shifted)
        + command(VERSIONS, "v1 v2")
        + save("mesh/route.yaml", canary)
        + reloaded()
        + command(VERSIONS, "v1")
    )
    play_in_example_mesh(text, environ, tmp_path)


def test_timeouts_and_retries(environ: dict[str, str], tmp_path: Path) -> None:
    flaky = f"for i in $(seq 20); do {SIDECAR} {STATUS} http://shop/flaky; done | sort | uniq -c | xargs"
    text = command(flaky, "10 200 10 500") + read_page("traffic/timeouts-and-retries.md") + command(flaky, "20 200")
    play_in_example_mesh(text, environ, tmp_path)


def test_mirroring_and_faults(environ: dict[str, str], tmp_path: Path) -> None:
    mirror, heading, faults = read_page("traffic/mirroring-and-faults.md").partition("## Inject errors")
    assert heading
    slow = f'{SIDECAR} --header "x-test: slow" --output /dev/null --write-out "%{{time_total}}" http://shop/'
    text = (
        mirror
        + reloaded()
        + command(f"{SIDECAR} http://shop/mirrored", "v1 /mirrored")
        + faults
        + command(f"{slow} | cut -d . -f 1", "2")
    )
    logs = play_in_example_mesh(text, environ, tmp_path)
    assert "v1 received /mirrored" in logs
    assert "v2 received /mirrored" in logs


def test_load_balancing(environ: dict[str, str], tmp_path: Path) -> None:
    name = "traffic/load-balancing.md"
    hashed = "{consistentHash: {httpHeaderName: x-user}}"
    assert hashed in read_page(name)
    counts = f'{SIDECAR} --header "x-user: 7" "http://shop/?[1-60]" | cut -d " " -f 1 | sort | uniq -c'
    text = (
        BOTH_VERSIONS
        + read_page(name)
        + command(f"{counts} | xargs", "30 v1 30 v2")
        + save("mesh/rule.yaml", example(name, "ROUND_ROBIN").replace("{simple: ROUND_ROBIN}", hashed))
        + command(f"{counts} | wc -l", "1")
    )
    play_in_example_mesh(text, environ, tmp_path)


def test_health_and_failover(environ: dict[str, str], tmp_path: Path) -> None:
    text = (
        BOTH_VERSIONS
        + read_page("traffic/health-and-failover.md")
        + reloaded()
        + command(VERSIONS, "v1 v2")
        + command("touch v2.broken")
        + command(STATUSES, "57 200 3 500")
        + command(VERSIONS, "v1")
        + command("rm v2.broken")
        + command(VERSIONS, "v1 v2")
        # Retries hide the errors before the ejection.
        + rules("- {retries: {attempts: 2, retryOn: 5xx}, route: [{destination: {host: shop}}]}\n")
        + reloaded()
        + command("touch v1.broken")
        + command(STATUSES, "60 200")
    )
    assert "ejected" in play_in_example_mesh(text, environ, tmp_path)


def test_headers_and_urls_and_cors(environ: dict[str, str], tmp_path: Path) -> None:
    headers = f'{GATEWAY} --include --header "origin: https://www.example.com" http://127.0.0.1:8080/ | tr -d "\\r"'
    regex = "uriRegexRewrite: {match: \"^/users/([0-9]+)\", rewrite: '/people/\\1'}"
    redirect = "redirect: {authority: example.com, scheme: https}"
    assert regex in read_page("traffic/headers-and-urls.md")
    assert redirect in read_page("traffic/headers-and-urls.md")
    text = (
        read_page("traffic/headers-and-urls.md")
        + command(f"{headers} | grep x-frame", "x-frame-options: DENY")
        + rules(f"- rewrite: {{{regex}}}\n  route: [{{destination: {{host: shop, subset: v2}}}}]\n")
        + command(f"{GATEWAY} http://127.0.0.1:8080/users/7/orders", "v2 /people/7/orders")
        + rules(f"- {redirect}\n")
        + command(f"{GATEWAY} {LOCATION} http://127.0.0.1:8080/cart?a=1", "301 https://example.com/cart?a=1")
        + read_page("traffic/cors.md")
        + command(
            f"{headers} | grep access-control",
            "access-control-allow-origin: https://www.example.com",
            "access-control-allow-credentials: true",
        )
    )
    play_in_example_mesh(text, environ, tmp_path)


def test_compression_and_error_pages(environ: dict[str, str], tmp_path: Path) -> None:
    name = "traffic/compression-and-error-pages.md"
    policy = example(name, "compression: {}") + textwrap.indent(example(name, "errorPage"), "  ")
    text = (
        save("mesh/policy.yaml", policy)
        + command(
            f'{GATEWAY} --compressed --include http://127.0.0.1:8080/{"a" * 600} | grep -c "^content-encoding"', "1"
        )
        + rules("- route: [{destination: {host: missing}}]\n")
        + command(f'{GATEWAY} --header "accept: text/html" http://127.0.0.1:8080/ | grep -c "not available"', "1")
        + rules(example(name, "We are back"))
        + command(f"{GATEWAY} http://127.0.0.1:8080/", "<h1>We are back at 10:00.</h1>")
        + rules(example(name, "robots.txt"))
        + command(f"{GATEWAY} http://127.0.0.1:8080/robots.txt", "User-agent: *", "Disallow: /")
        + command(f"{GATEWAY} {STATUS} http://127.0.0.1:8080/old/a", "404")
    )
    play_in_example_mesh(text, environ, tmp_path)


def test_rate_limits(environ: dict[str, str], tmp_path: Path) -> None:
    name = "traffic/rate-limits.md"
    head = example(name, "name: customers").partition("  - requests")[0]

    def statuses(options: str, path: str = "/") -> str:
        return f'{GATEWAY} {STATUS} {options} "http://127.0.0.1:8080{path}?[1-150]" | sort -u | xargs'

    text = (
        read_page(name)
        + command(f'{GATEWAY} --header "x-api-key: key-2" http://127.0.0.1:8080/', "v1 /")
        + save("mesh/limits.yaml", f"{ISSUER}---\n{head}{textwrap.indent(example(name, 'claims[plan]'), '  ')}")
        + command(statuses(f'--header "authorization: Bearer {GOLD}"'), "200")
        + command(statuses(f'--header "authorization: Bearer {FREE}"'), "200 429")
        + save("mesh/limits.yaml", head + textwrap.indent(example(name, "paths: [/login]"), "  "))
        + reloaded()
        # The service answers POST with 501.
        + command(f'{GATEWAY} {STATUS} -X POST "http://127.0.0.1:8080/login?[1-7]" | grep -c 429', "2")
    )
    assert "local_rate_limited" in play_in_example_mesh(text, environ, tmp_path)


def test_databases(environ: dict[str, str], tmp_path: Path) -> None:
    # A web server takes the place of the database.
    text = (
        command("mkdir mesh www && echo data > www/index.html")
        + "```sh background\nmeshd control --store mesh\n```\n\n"
        + "```sh background\npython -m http.server 5432 --bind 127.0.0.1 --directory www\n```\n\n"
        + read_page("traffic/databases.md")
        + command("curl --silent http://127.0.0.1:15432/", "data")
    )
    play(steps(text, ("5432", "15432")), environ, tmp_path)


@pytest.mark.parametrize(
    "names",
    [("forward-proxy",), ("gateway-server", "routes", "limits"), ("gateway-kubernetes", "routes", "limits")],
    ids=lambda names: names[0],
)
@pytest.mark.undisturbed(reason="no mesh runs")
def test_egress_files_have_no_errors(names: tuple[str, ...]) -> None:
    paths = tuple(EXAMPLES / "egress" / f"{name}.yaml" for name in names)
    findings = analyse(Request(paths=paths), datetime.now(UTC)).findings
    errors = [each.message for each in findings if each.level is Level.ERROR]
    # On a server, no file describes the gateway process.
    assert [each for each in errors if not each.startswith("no workload has the labels istio=egress")] == []
