"""Writes docs/reference/limits.md from the classes with the limits."""

from __future__ import annotations

import ast
import inspect
import re
import textwrap
from typing import Any

import attrs

from meshd.config.compiler.copies import CopyLimits
from meshd.config.compiler.usage import UsageLimits
from meshd.config.documents.directory import DirectoryLimits
from meshd.config.validation.cost import ResourceLimits
from meshd.config.yaml import parser
from meshd.control.graph.builder import GraphLimits
from meshd.net.http.limits import HttpLimits
from meshd.proxy.flags import FIELDS_WITH_FLAG, GATEWAY, SERVER_ONLY_FIELDS, SIDECAR, Limits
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

[A ProxyConfig](../operate/settings.md#limits-logs-and-certificates-of-proxies) changes the limits of running proxies, for the mesh or for one service.
A proxy that you start yourself also takes the flag `--limit`, once for each limit:

```sh
meshd gateway --limit connections-per-source=100 --limit header-timeout=10s
```

Integers may have the suffix `k`, `m` or `g` (powers of 1024), times `ms`, `s`, `m`, `h` or `d`.
If the configuration sets a limit for a listener or cluster (for example the connection pool of a DestinationRule, or the timeout of a route), that value takes precedence.
"""


DETAILS = """
## Metrics and logs

| metric | counts |
|---|---|
| `meshd_downstream_connections`, `meshd_downstream_connections_total` | open connections, and all accepted connections |
| `meshd_downstream_connections_refused_total{reason}` | refused connections: `limit`, `listener_limit`, `source_limit`, `overload`, `proxy_protocol`, `tls_handshake`, `no_filter_chain`, `denied`, `user`, `loop` |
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

All traffic of a proxy shares its memory, connections and CPU.
When one of them runs out, the proxy first refuses the destinations or clients that use most of it, so that one slow service does not stop the others.
A refused request gets 503 with the flag `OM` and `retry-after: 1`, and a TCP connection is reset.
Readiness checks and metrics still work.
`meshd check` reports a lack of memory, connections or CPU until one minute after it has ended.
With `--envoy`, Envoy's overload manager replaces the rules for these three.

### Memory

Python keeps most of the memory that it frees, so the size of the process does not show how busy it is.
The proxy therefore also estimates the memory of its running requests and connections, including requests that wait for an authorizer.
Together they have a *budget*: 95 % of the limit `memory`, minus the size of the idle proxy and its threaded filters.
The budget is never less than 5 % of `memory`.

The proxy acts only if both conditions of a row hold.
So it serves all requests again as soon as the load has gone, even if the process stays large.

| share of `memory` in use | share of the budget in use | what the proxy does |
|---|---|---|
| over 70 % | over 50 % | It stops enlarging HTTP/2 windows. |
| over 80 % | over 75 % | It ends requests whose receivers have read nothing for 2 s, beginning with the longest pause. |
| over 90 % | over 50 %, including mirrored requests | It mirrors no requests, and keeps no large uploads for a retry. |
| over 90 % | over 90 % | It closes connections without a request until they use only a quarter of the budget. If that is not enough, it refuses new requests to the destinations that use the most memory. |
| over 95 % | over 90 %, including the new streams | It accepts only the first 32 streams of an HTTP/2 burst. |
| over 95 % | over 100 % | It ends the newest requests to the destinations that use the most memory, until the rest fit. |

- If the process still grows beyond `memory`, the budget shrinks, and reaches its minimum at 105 %.
- Idle connections to servers may use what is left of the budget. They always keep an eighth of it, because otherwise every request would need a new handshake.
- The kernel needs 4 KiB for each socket, which a container's limit also counts. The part of this that exceeds a tenth of `memory` counts as memory in use.
- A body that a filter holds counts before it is allocated, and so does each copy of it. If one copy is larger than 5 % of `memory` and would take the process above the limit, its request is refused.

### Connections

At the connection limit, the proxy closes idle connections, first those that would time out next.
If none is idle, new clients wait for `connection-wait`, and are then refused until a connection ends.

Slow requests to one destination could hold all connections of the proxy or of a listener, or all file descriptors.
So if requests hold 98.4 % of them, and most are older than 2 s, the proxy refuses new requests to the destinations that hold the most.
Above 99.2 %, it also ends their newest requests.
All connections with an unfinished handshake or request head count as one destination.
Idle connections to servers may use half of the free file descriptors.

### CPU

New TLS clients wait in the accept queue until the proxy has time for their handshake.
If about a tenth of them give up, the proxy shortens the queue, because it would otherwise work only for clients that are about to leave.
It resets clients of the most requested server names if they have waited for 0.1 s, and others after 0.5 s.
The control plane does the same. This needs Linux.

During a burst, the proxy turns to other work after about 512 new streams of one HTTP/2 connection, and after 32 new connections to one cluster.

### Sidecars in one process

The sidecars of [one process](../concepts/threat-model.md#sidecars-in-one-process) share its memory budget and its file descriptors.
Each may use what the others leave, and at least as much as any other keeps.
The rules above then apply to its share, so a quiet sidecar keeps serving while a busy one refuses requests.
The limit `memory` is for the whole process. All other limits apply to each sidecar.

They also share one CPU, without shares, so a busy sidecar delays the others.
When the process has used over 80 % of a CPU for half a minute, `meshd check` warns and names the busiest sidecar.
In Docker, give that service [its own process](compose.md#where-sidecars-run).

### Other shared pools

In the following pools, one user may hold at most eight times as much as is still free.
So a single user can fill 89 % of a pool, and the rest remains for others.

| pool | one user is | note |
|---|---|---|
| `dns-questions` | a domain | |
| `waiting-calls` | a destination | |
| `destinations` | a caller with one destination port | The pool is an eighth larger than the limit, so one user can reach the limit. |
| metric series | a caller's namespace and service | This pool is also an eighth larger than its limit. Further series are counted as `overflow`. |
| DNS lookups that wait for a Docker sidecar | a container | Further lookups do not wait. |
| password checks | a Secret, and within its share a client address | The waiting checks of different resources and addresses take turns. |
| connections and waiting polls at the control plane | an identity, or the address of a client without one | |

These pools have rules of their own:

| pool | rule |
|---|---|
| resolver threads | Of the 64 threads, one DNS zone can use 8, and one domain 24. All names that have timed out share 24. Further queries wait. |
| `dns-connections` | The domain with the most connections loses its newest query. If idle connections are the largest group, the oldest of them is closed instead. |
| requests, certificates and nodes at the control plane | Each identity, node and address has [its own limit](control-api.md#limits). |
| the node agent's threads and connections | One Unix user can use 4 of the 16 threads for attestation, and 1,000 of the 4,000 connections. |
| ACME orders | Four orders run at a time, at most three of them for one DNS zone. Domains take turns. |
| mirrors, background calls of Lua, tables of rate limits, [collectors](#collectors) | Each resource has its own limit. |
| checks of open connections after a policy change | 64 checks run at a time. Each further filter chain and port can run one more, so that it need not wait for the others. |

These pools are not counted by user, so one user can fill them:

| pool | when it is full |
|---|---|
| caches, compressors, `relay-pipes`, `h2-window-budget`, temporary files | Requests continue without them. |
| log lines, `recorded`, the control plane's recorded calls | New log lines and old records are dropped. |
| a proxy's 16 access log files | The proxy opens no further file. |
| the 50,000 services that the control plane remembers | The sidecars of new services are refused, because callers would use plaintext for a forgotten one. |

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

Reading the output of `kubectl get -o yaml` takes about 15 times as much memory as the file has bytes, and comments and blank lines take less.
Denser text takes more, because each value needs up to 600 bytes and each document about 3 KB.
Small resources in flow style take 30 times their size, and the worst measured text, a list of empty endpoints, takes 150 times.

The limit for the size also applies to standard input, pipes, and the other documents that commands read.
The file of one setting, such as a token or a kubeconfig, may have 4 MiB, and a backup 2 GiB.
"""


RESOURCES = """
## Resources

A resource above one of these limits is invalid, because compiling it would delay all other changes by seconds.
"""

COPIES = """
Each port and matched host of a Service or ServiceEntry gets a copy of its subsets and routes. `MD0173` reports too many copies.
"""

USAGE = """
Several resources can contribute to one host, listener or cluster.
If the compiled result exceeds 16 MiB, the proxy refuses the traffic of its largest parts, and `meshd check` reports this.
Once the large hosts of a proxy add up to 64 MiB, each further host may have only 128 KiB. The same holds for listeners and clusters.

A proxy's whole configuration has at most 256 MiB in 250,000 parts, and 64 MiB for one group of services.
These limits and the next one protect the control plane's memory.
Above them, it rejects the largest resources of the namespace that contributes most (`MD0174`).
"""


GRAPH = """
## Service graph

A control plane keeps the calls of the last hour in memory, up to these limits.
An *edge* connects a caller with a service, and an *account* holds the figures that one end of an edge reports.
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
