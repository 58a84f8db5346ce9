"""The commands of istioctl that have another name or a replacement in meshd. Pure."""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Final

from meshd.errors import WRONG_USAGE, StartError

EXPERIMENTAL: Final = ("x", "exp", "experimental")
RENAMED: Final = {"kube-inject": ("inject", "--webhook"), "des": ("describe",), "verify-install": ("check",)}
_HINTS: Final = {
    "admin istiod": "set the log level with `meshd control --log-level`",
    "authz": "`meshd describe POD` lists the policies of a workload, and `meshd explain` applies them to a request",
    "check-inject injector": "`meshd analyze` reports pods without a sidecar, and `meshd inject` says why one gets none",
    "config options": "every flag has an environment variable; `meshd COMMAND --help` lists the flags",
    "install upgrade": "use `helm upgrade --install` with meshd's chart; its values-istio.yaml gives Istio's names, "
    "and `meshd convert` turns an IstioOperator into values",
    "internal-debug": "use `meshd proxy-status`, `meshd proxy-config` or `meshd bug-report`",
    "kube-uninject": "apply the files without the sidecar, or with the label sidecar.istio.io/inject=false",
    "manifest profile": "use `helm template` or `helm show values` with meshd's chart",
    "metrics m": "`meshd top` shows the requests, errors and latency of workloads",
    "precheck": "`meshd analyze PATH` checks exported resources, and `meshd check` a running mesh",
    "remote-clusters": "`meshd check` reports clusters that cannot be read, and `meshd proxy-status` lists their proxies",
    "tag revision": "set the value `revision` of meshd's chart",
    "uninstall": "use `helm uninstall`",
    "validate v": "use `meshd analyze FILE`, which also checks the references between resources",
    "waypoint ztunnel-config zc": "sidecars replace ambient mode (the chart's `ambientOnSidecars`); use `meshd proxy-config`",
    "workload": "`meshd token create` and `meshd join` add a machine to the mesh",
}
HINTS: Final = {name: hint for names, hint in _HINTS.items() for name in names.split()}
_MACHINE_HINTS: Final = {
    "dashboard dash d": "open the console, at http://127.0.0.1:15014/ unless `meshd control` has logged another address",
    "install manifest profile": "`meshd init` writes a configuration, and `meshd control` runs the control plane",
    "upgrade": "install the new release, and restart `meshd control` before the proxies",
    "uninstall": "stop the programs that `meshd check` lists, and remove meshd as you have installed it",
    "tag revision waypoint ztunnel-config zc": "it has no use outside Kubernetes; `meshd proxy-status` lists the proxies",
}
MACHINE_HINTS: Final = {name: hint for names, hint in _MACHINE_HINTS.items() for name in names.split()}
"""The replacements of ``HINTS`` for a user who has no cluster."""
DASHBOARDS: Final = {
    "prometheus": ("-n istio-system deployment/prometheus", 9090),
    "grafana": ("-n istio-system deployment/grafana", 3000),
    "jaeger": ("-n istio-system deployment/jaeger", 16686),
    "zipkin": ("-n istio-system deployment/zipkin", 9411),
    "kiali": ("-n istio-system deployment/kiali", 20001),
    "skywalking": ("-n istio-system deployment/skywalking-ui", 8080),
    "envoy": ("POD", 15000),
    "proxy": ("POD", 15000),
}
CONSOLE: Final = ("-n NAMESPACE deployment/meshd-control", 15014)
_STATS_FLAG: Final = re.compile(
    r" (?:(?:-o|--output)[ =]?(prom|short)(?:-merged)?|(?:-t|--type)[ =]?(server|cluster)s?)\b"
)


def translate(words: list[str], commands: Collection[str], *, has_cluster: bool = True) -> list[str]:
    """The arguments for meshd. Those with one of its ``commands``, or with an unknown one, stay the same.

    Raises:
        StartError: the command has a replacement with other arguments (exit code 2).
    """
    name, *rest = words[1:] if words[0] in EXPERIMENTAL and words[1:] else words
    if name in commands:
        return [name, *rest]
    if name in {"es", "envoy-stats"}:
        line = " ".join(["", *rest])
        values = {output or kind for output, kind in _STATS_FLAG.findall(line)}
        kind = "hosts" if "cluster" in values else "metrics" if "prom" in values else "stats"
        return ["proxy-config", kind, *_STATS_FLAG.sub("", line).split()]
    if name == "kube-inject":
        rest = [re.sub(r"^--filename\b", "--file", word) for word in rest]
    hint = HINTS.get(name)
    if name in {"dashboard", "dash", "d"}:
        target, port = next((DASHBOARDS[each] for each in rest if each in DASHBOARDS), CONSOLE)
        hint = f"run `kubectl port-forward {target} {port}`, and open http://localhost:{port}"
    if not has_cluster:
        hint = MACHINE_HINTS.get(name, hint)
    if hint:
        raise StartError(f"`{name}` is a command of istioctl. With meshd: {hint}", exit_code=WRONG_USAGE)
    return [*RENAMED.get(name, (name,)), *rest]
