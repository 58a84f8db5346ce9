"""The line for each kind of problem that is not about the configuration. The checks of a machine use it too. Pure."""

from __future__ import annotations

from typing import Final

from meshd.errors import ProblemKind
from meshd.protocol.messages.health import ERROR, WARNING, Check

REPAIR_SERVICE: Final = "check that the service is running, and that the proxies can reach its address"
REPORT_BUG: Final = "their logs have the traceback; please report it with `meshd bug-report`"
RENEW_LIST: Final = "replace it with a current list from the CA"
OUTAGES: Final = {
    ProblemKind.BUG: (Check.PROCESSES, WARNING, "hit a bug in meshd in the last 10 minutes", REPORT_BUG),
    ProblemKind.FAILING_JOB: (
        Check.PROCESSES,
        ERROR,
        "have a job that keeps failing, so policies or certificates may be out of date",
        f"restart them; {REPORT_BUG}",
    ),
    ProblemKind.LOST_OUTPUT: (
        Check.PROCESSES,
        WARNING,
        "drop log lines",
        "check the process or disk that receives their output",
    ),
    ProblemKind.OVERLOAD: (
        Check.PROCESSES,
        WARNING,
        "were overloaded in the last minute",
        "fix the named destination, or add memory, CPU or instances",
    ),
    ProblemKind.STALLING_ADAPTER: (
        Check.PROCESSES,
        WARNING,
        "were stalled by a Python filter in the last 10 minutes",
        "set `threaded: true` in the Adapter, so that other requests do not wait for its code",
    ),
    ProblemKind.REPLACED_ADAPTER: (
        Check.PROCESSES,
        WARNING,
        "replaced the process of a Python filter several times in the last 10 minutes",
        "read the proxy's log, and check the filter's memory use and the timeouts of its libraries",
    ),
    ProblemKind.UNUSED_SETTING: (
        Check.PROCESSES,
        WARNING,
        "ignore a flag or variable",
        "correct or remove it, and restart them",
    ),
    ProblemKind.REFUSED_CALLER: (
        Check.REQUESTS,
        WARNING,
        "refuse callers without a certificate, because a port requires mutual TLS from them",
        "give these callers a sidecar, or set this port to PERMISSIVE",
    ),
    ProblemKind.DENIED_CALLER: (
        Check.REQUESTS,
        WARNING,
        "keep denying the TCP connections of a caller, because of a policy",
        "allow the caller in the policy, or stop its calls; `meshd tap --since 2m` lists the connections",
    ),
    ProblemKind.REFUSED_CLIENT: (
        Check.REQUESTS,
        WARNING,
        "refuse the calls of a client on their machine",
        "allow it only if it belongs to the service, because it gets the service's identity",
    ),
    ProblemKind.UNCHECKED_USERS: (
        Check.PROCESSES,
        WARNING,
        "let every user of their machine call with their identity",
        "if the machine has no other users, start them with --outbound-user '*'",
    ),
    ProblemKind.NEEDED_SERVICE: (
        Check.DEPENDENCIES,
        ERROR,
        "cannot use a service that they need to check requests",
        REPAIR_SERVICE,
    ),
    ProblemKind.MISSING_KEYS: (
        Check.DEPENDENCIES,
        ERROR,
        "cannot load the keys of a token issuer, and refuse its tokens",
        "check that the issuer runs, and correct `jwksUri` or `issuer` in the RequestAuthentication",
    ),
    ProblemKind.SKIPPED_ENTRIES: (
        Check.DEPENDENCIES,
        WARNING,
        "skip entries of a key set or a password file, so their users are refused",
        "correct or remove these entries; `meshd password` creates a line for a password file",
    ),
    ProblemKind.OPTIONAL_SERVICE: (
        Check.DEPENDENCIES,
        WARNING,
        "cannot use a service, and continue without it",
        REPAIR_SERVICE,
    ),
    ProblemKind.EXPIRING_LIST: (Check.PROXIES, WARNING, "have a revocation list that needs renewal", RENEW_LIST),
    ProblemKind.EXPIRED_LIST: (
        Check.PROXIES,
        ERROR,
        "refuse all certificates of a CA whose revocation list has expired",
        RENEW_LIST,
    ),
    ProblemKind.OWN_PROCESS: (
        Check.PROXIES,
        ERROR,
        "have a process that is not serving traffic",
        "read the logs of the proxies",
    ),
    ProblemKind.TUNNEL: (
        Check.PROXIES,
        ERROR,
        "have a tunnel that does not work",
        "check the gateway with --tunnels, and the way to its port",
    ),
    ProblemKind.OWN_LISTENER: (Check.PROXIES, ERROR, "have a closed listener", "read their logs, and restart them"),
}
