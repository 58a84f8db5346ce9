"""Writes docs/reference/limits.md from the classes with the limits."""

from __future__ import annotations

import ast
import inspect
import re
import textwrap
from typing import Any

import attrs

from meshd.app.limits import FIELDS_WITH_FLAG, GATEWAY, SERVER_ONLY_FIELDS, SIDECAR, Limits
from meshd.config.compiler.copies import CopyLimits
from meshd.config.compiler.usage import UsageLimits
from meshd.config.documents.directory import DirectoryLimits
from meshd.config.validation.cost import ResourceLimits
from meshd.config.yaml import parser
from meshd.control.graph.builder import GraphLimits
from meshd.net.http.limits import HttpLimits
from meshd.proxy.limits import DnsLimits, ProxyLimits
from meshd.units import MIB

HEAD = """# Limits

`make docs-reference` generates this page from the source; do not edit it.

Every limit of a sidecar or gateway has a default. This page shows how to change a limit, and lists all limits.

| what you see | limit |
|---|---|
| status 431, for example because of large cookies or tokens | `max-head`; `max-headers` if there are more than 100 headers |
| status 414, because the URL is too long | `max-uri` |
| status 408, because the client sends too slowly | `header-timeout` for the headers, `body-timeout` for the body |
| status 503 with the flag `OM` | `memory`: see [Overload](#overload) |
| status 504 after one hour without data | `stream-idle-timeout` |
| with many connections, new clients must wait or are refused | `connections`, `connections-per-listener`; also allow [more open files](../troubleshoot/does-not-start.md) |
| a client with many connections is refused | `connections-per-source` |
| status 413, because an upload is too large | configured elsewhere: see [Uploads](../gateway/protect.md#upload-size-limit-413) |
| status 429 | configured elsewhere: see [Rate limits](../traffic/rate-limits.md) |
| status 504 after a few seconds | configured elsewhere: see [Timeout](../traffic/timeouts-and-retries.md) |

A request can pass through several proxies: a gateway, the client's sidecar and the server's sidecar. Change the limit at each of them.

## Change a limit

| where the proxy runs | what to do |
|---|---|
| in a terminal | Add the flag `--limit`, once for each limit, as in the example below. |
| with systemd | Write `MESHD_GATEWAY_LIMIT="max-head=96k header-timeout=10s"` to `/etc/meshd/gateway.env`, or `MESHD_SIDECAR_LIMIT="..."` to `/etc/meshd/sidecar-NAME.env`. Then restart the unit. |
| a gateway in Kubernetes | `kubectl -n meshd-system set env deployment/meshd-gateway MESHD_GATEWAY_LIMIT="max-head=96k"` |
| a sidecar in Kubernetes | Add the container of the next example to the pod template of your Deployment. |

```sh
meshd gateway --limit connections-per-source=100 --limit header-timeout=10s
```

```yaml
containers:
- name: istio-proxy
  image: auto
  env: [{name: MESHD_SIDECAR_LIMIT, value: "max-head=96k"}]
```

Integers may have the suffix `k`, `m` or `g` (powers of 1024), times `ms`, `s`, `m`, `h` or `d`.
If the configuration sets a limit for a listener or cluster (for example the connection pool of a DestinationRule, or the timeout of a route), that value takes precedence.
"""


DETAILS = """
## Metrics and logs

| metric | counts |
|---|---|
| `meshd_downstream_connections`, `meshd_downstream_connections_total` | open connections, and all accepted connections |
| `meshd_downstream_connections_refused_total{reason}` | refused connections: `limit`, `listener_limit`, `source_limit`, `overload`, `proxy_protocol`, `tls_handshake`, `no_filter_chain`, `denied`, `loop` |
| `meshd_downstream_idle_connections_ended_total` | idle connections that were closed to accept new ones |
| `meshd_downstream_connections_aged_total` | connections that were drained because of their age |
| `meshd_downstream_protocol_errors_total` | request heads and frames that were invalid or too large (400, 408, 414, 426, 431, 501, GOAWAY) |
| `meshd_downstream_slow_bodies_total` | request bodies that arrived too slowly (408) |
| `meshd_relay_pipes`, `meshd_relay_pipes_refused_total` | pipes for TCP connections, and how often none was free |
| `meshd_downstream_misdirected_requests_total` | requests for another server than that of their connection (421) |
| `meshd_dns_requests_total{result="limit"}` | DNS queries above a limit |
| `meshd_overload_active`, `meshd_overload_requests_refused_total` | whether the proxy is overloaded, and requests that were refused because of it (503, `OM`) |

The proxy closes a refused connection at once, without a response.
A refused request gets the status in the tables above, and its connection is closed.

The log contains refused connections, invalid requests and failed connections to backends: the first ten of each kind per minute, and then one line with the number of further ones (`left_out`).
With the log level `debug`, it contains all of them.

## Overload

When a shared pool runs out, its largest users are refused first.
A refused request gets 503 with the flag `OM` and `retry-after: 1`, and a TCP connection is reset.
Readiness checks and metrics still work.
`meshd check` reports a lack of memory, connections or CPU for one minute.

| pool | counted by | rule |
|---|---|---|
| memory, including requests that wait for an authorizer | destination | Running work has one budget: 95 % of `memory` minus the size of the idle proxy with its threaded filters, and at least 5 %. From 90 % of `memory` in use, the largest users are refused when the budget is nine tenths full. From 95 %, they lose their newest requests above the budget, and HTTP/2 streams after the first 32 of a burst must fit into it. Between 100 % and 105 %, the budget falls to its minimum. The kernel's 4 KiB for each socket count as far as they exceed a tenth of `memory`. Connections without a request get a quarter of a full budget. Idle connections to servers get what is left, at least an eighth. Service is back when the work has gone, even if resident memory stays high. |
| memory for bodies that filters hold | destination | These bodies and their copies are running work, and count as memory in use before they are allocated. A single copy above 5 % of `memory` must also fit beside the resident memory, or its request is refused. |
| memory for paused requests and HTTP/2 windows | request | From 70 % of `memory` in use, windows grow only while half of the budget is free. From 80 %, while the budget is three quarters full, requests end whose receivers have read nothing for 2 s, the oldest first. |
| client connections (also of each listener), file descriptors | destination; unfinished heads and handshakes are one user | If requests fill 98.4 % and most are older than 2 s, the largest users are refused. Above 99.2 %, they lose their newest requests. Idle connections to servers get half of the free descriptors. |
| CPU for new TLS clients (Linux; also the control plane) | server name | If a tenth of the clients give up in the accept queue, others are reset before the handshake: those of the most requested names after 0.1 s in the queue, the rest after 0.5 s. Until then, all wait. |
| CPU for a burst of requests | HTTP/2 connection, cluster | Other work runs after about 512 new streams, and after 32 new connections of a cluster. |
| resolver threads | DNS zone | 8 for a zone, 24 for a domain, 24 for all names that have timed out, 64 in total. Further queries wait. |
| `dns-questions` | domain | A user may hold eight times as much as is still free, so at most 89 %. |
| `waiting-calls` | destination | the same |
| `destinations` | caller and port | the same, of the limit plus an eighth |
| metric series | caller's namespace and service | the same, of the limit plus an eighth; further series count as `overflow` |
| DNS lookups that wait for a Docker sidecar | container | the same; further ones do not wait |
| password checks | Secret, then client address | the same, and resources and addresses take turns |
| connections and waiting polls at the control plane | identity, otherwise address | the same |
| requests, certificates and nodes at the control plane | identity, node, address | [a limit for each](control-api.md#limits) |
| the node agent's threads for attestation; its connections | Unix user | 4 of 16; 1,000 of 4,000 |
| `dns-connections` | domain; idle connections are one user | The largest user loses its newest query or oldest idle connection. |
| ACME orders | DNS zone | 3 of 4, and domains take turns |
| mirrors, background calls of Lua, tables of rate limits, [collectors](#collectors) | resource | Each has a limit of its own. From 90 % of `memory`, while requests and mirrors use half of the budget, no request is mirrored, and large uploads are not kept for a retry. |
| caches, compressors, `relay-pipes`, `h2-window-budget`, temporary files | not counted | Requests continue without them. |
| log lines, `recorded`, the control plane's recorded calls | not counted | New lines and old records are dropped. |
| checks of open connections after a policy change | filter chain and port | 64 at a time, and one more for each further user |
| 16 access log files, 50,000 remembered services | not counted | First come, first served. |

At the connection limit, the proxy closes idle connections, first those that would time out next.
If none is idle, new clients wait for `connection-wait`, and are then refused until a connection ends.
With `--envoy`, Envoy's overload manager replaces the first six rules.

## Collectors

Spans and access logs wait in memory until their collector has received them, at most 4 MiB for each collector.
This includes the batch that is being sent, which has at most 1 MiB.
The proxy drops the rest and counts it in `meshd_spans_total{outcome="lost"}` and `meshd_collected_logs_total{outcome="lost"}`.
Requests never wait for a collector.

In a measurement, a gateway with 500 requests per second and two collectors that never responded used 7 MiB more memory after a minute than a gateway without collectors. Its response times were the same (`python -m benchmarks.collector --rate 500 --seconds 60`).
"""


FILES = """
## Configuration files

These limits apply to `meshd control`, `analyze`, `explain`, `test`, and to a proxy with `--config`.
A file above a limit is not read, and an error names it. The other files are read.
Time and memory grow with the number of resources. With 5,000 services, each with a workload, routes, subsets and a policy, a control plane needs about 250 MB.
"""


RESOURCES = """
## Resources

A resource above one of these limits is invalid.
Several resources can share a host, a listener or a cluster. If it exceeds 16 MiB, its largest parts refuse their traffic, and `meshd check` reports this.
After 64 MiB of large hosts in one proxy, this limit is 128 KiB; the same holds for listeners and clusters.
"""

COPIES = """
Each port and matched host of a Service or ServiceEntry gets a copy of its subsets and routes. `MD0173` reports too many.
"""

USAGE = """
A proxy's whole configuration has at most 256 MiB in 250,000 parts, and 64 MiB for one group of services.
Above these limits or the next one, the largest resources of the largest namespace are rejected (`MD0174`).
"""


GRAPH = """
## Service graph

A control plane keeps the calls of the last hour, up to these limits.
"""


def option(match: re.Match[str]) -> str:
    """The name of a limit as ``--limit`` expects it. Other names, for example of settings of Envoy, do not change."""
    name = match[1]
    known = {field.name for kind in (ProxyLimits, HttpLimits, DnsLimits) for field in attrs.fields(kind)}
    is_ours = name in known and not match.string[: match.start()].endswith(("Envoy ", "Envoy's ", "nginx "))
    return f"`{name.replace('_', '-')}`" if is_ours else match[0]


def notes(kind: type[Any]) -> dict[str, str]:
    """The docstring of each field."""
    body = ast.parse(textwrap.dedent(inspect.getsource(kind))).body[0]
    assert isinstance(body, ast.ClassDef)
    found: dict[str, str] = {}
    for statement, below in zip(body.body, body.body[1:], strict=False):
        if isinstance(statement, ast.AnnAssign) and isinstance(statement.target, ast.Name):
            assert isinstance(below, ast.Expr)
            assert isinstance(below.value, ast.Constant)
            text = " ".join(str(below.value.value).replace("``", "`").split())
            found[statement.target.id] = re.sub(r"`(\w+)`", option, text)
    return found


def shown(field: attrs.Attribute[Any], limits: Limits, kind: type[Any]) -> str:
    """A value in the format of ``--limit``."""
    part = next(each for each in (limits.http, limits.proxy, limits.dns) if isinstance(each, kind))
    value = getattr(part, field.name)
    if isinstance(value, bool):
        return "on" if value else "off"
    if isinstance(field.default, float):
        if value and value % 3600 == 0:
            return f"{value / 3600:g}h"
        return f"{value:g}s" if value else "0"
    for size, unit in ((1024**2, "m"), (1024, "k")):
        if value >= size and value % size == 0:
            return f"{value // size}{unit}"
    return str(value)


def table(title: str, kind: type[Any]) -> str:
    """The limits of one class."""
    rows = [f"\n## {title}\n", "| name | sidecar | gateway | what it limits |", "|---|---|---|---|"]
    said = notes(kind)
    for field in attrs.fields(kind):
        if field.name in SERVER_ONLY_FIELDS:
            continue
        name = "--drain-timeout" if field.name in FIELDS_WITH_FLAG else field.name.replace("_", "-")
        values = [shown(field, limits, kind) for limits in (SIDECAR, GATEWAY)]
        if field.name in FIELDS_WITH_FLAG:
            values = ["5s", "5s"]
        rows.append(f"| `{name}` | {values[0]} | {values[1]} | {said[field.name]} |")
    return "\n".join(rows) + "\n"


def fixed(head: str, *kinds: type[Any]) -> str:
    """Limits without a flag."""
    rows = [head, "| at most | of |", "|---|---|"]
    for kind in kinds:
        said = notes(kind)
        for field in attrs.fields(kind):
            value = f"{field.default // MIB} MiB" if field.default >= MIB else f"{field.default:,}"
            rows.append(f"| {value} | {said[field.name]} |")
    return "\n".join(rows) + "\n"


def page() -> str:
    """The complete page."""
    return (
        HEAD
        + table("Connections and the process", ProxyLimits)
        + table("HTTP", HttpLimits)
        + table("DNS queries", DnsLimits)
        + DETAILS
        + fixed(FILES, parser.Limits, DirectoryLimits)
        + fixed(RESOURCES, ResourceLimits)
        + fixed(COPIES, CopyLimits)
        + fixed(USAGE, UsageLimits)
        + fixed(GRAPH, GraphLimits)
    )
