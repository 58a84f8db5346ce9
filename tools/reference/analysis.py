"""Writes the reference of finding codes from the tables of the analyses."""

from __future__ import annotations

from collections.abc import Iterator

from meshd.analysis.analyzers.context import Analyzer
from meshd.analysis.analyzers.registry import CODES
from meshd.analysis.repository.runner import FILE_ANALYZERS
from meshd.config.model.codes import Code

HEAD = """# Finding codes

`make docs-reference` generates this page from the source; do not edit it.

`meshd analyze PATH...` reads files and directories, checks every resource, and checks all of them together.
It needs no mesh and no cluster.
A running control plane does the same check for its configuration. Analyses marked *delayed* depend on workloads that may still start: it reports their findings after they have lasted for a minute, at most as warnings. It skips those marked *files only*.

`IST` codes are Istio's, with Istio's names, levels and meaning. `MD` codes are meshd's own.
The meaning of a code never changes, and the code of a removed finding is never reused.

## Rules of the analysis

General:

- Resources without a namespace belong to `default`, or to the namespace of `--namespace`.
- An invalid resource still takes part in the analysis of the others, so one mistake causes only one finding.
- Several equal findings of one resource become one, at the first place and with the lines of the others.
  Where Istio reports every line (for example for a missing host, port or gateway), meshd does, too.
- Istio's analyzers ignore Kubernetes system namespaces, such as `kube-system`.
- If a directory contains a file without any resource, the finding is an Info (MD0067). If you name the file itself, it is an error.

Workloads and sidecars:

- A Deployment, or another resource that creates pods, stands for its future pods.
- If there are no Namespace resources, such pods count as part of the mesh. Otherwise their namespace needs the injection label.
- If no resource describes a workload, policies without a matching workload are not reported (IST0127). The same applies to namespaces (IST0101).
- If there are Deployments but no Pods, a subset without workloads and without a route is not reported (IST0173): it may belong to a future version.
- In a running mesh, a subset without workloads is only an error if a route sends requests to it (IST0173). Otherwise it is a warning, so you can define the subset before you start the new version. In files, it is always an error, as in Istio.
- Istio only checks whether any pod has the labels of a subset (IST0173). MD0066 reports subsets whose labels only belong to workloads of other services.
- Resources with `targetRefs` need no workload (IST0127, IST0160).

Gateways and hosts:

- The default Istio ingress gateway, `istio: ingressgateway` in `istio-system`, always exists, and so does its Service `istio-ingressgateway`, unless a resource defines them.
  Its Service has the ports of older and newer releases of Istio. Istio's own analysis knows only four of them, and reports port 8080 of its Bookinfo example (IST0162).
- `./gateway` is a gateway in the namespace of the VirtualService (IST0101, IST0132, IST0149), as for proxies.
- A gateway's route without a subset is not reported if all workloads of the host belong to the selected subset, or if the same VirtualService selects it (IST0140).
- A DestinationRule for a wildcard applies to every host that it matches. One such host is enough (IST0174), and all of them have its subsets (IST0101).
- A DestinationRule defines the subsets of a host outside the mesh in every namespace that sees the rule (IST0101), as for proxies.

## Incomplete input

| the input | counts as |
|---|---|
| a running mesh, or the store of the control plane on this machine | complete |
| has a chart, a kustomization, a HelmRelease or an Application of Argo CD | incomplete |
| a directory in a Git repository that declares Services or machines, and has no other resources of Kubernetes | complete, except for Secrets, the workloads of gateways, and namespaces without a service |
| any other directory in a Git repository | incomplete |
| other files, directories and standard input | complete |

With complete input, the defaults apply wherever a resource is absent. For example, a workload without an AuthorizationPolicy accepts every request.

With incomplete input, a finding about something absent is an Info, unless the files contradict the reference:

- The Service lacks the port, the Gateway lacks the listener, or the DestinationRule has other subsets.
- The files have a similar name, and the message asks "did you mean". One word then has two swapped letters, or has at least four letters and one wrong, missing or additional letter after the first. Words with digits, such as `v1` and `v2`, are never similar. A host without the end of its domain, such as `shop.prod`, counts too.
- The resource looks for a Gateway or a workload in its own namespace, and the files have it in another one.

What meshd only assumes contradicts nothing, such as the namespace of the default ingress gateway.
[`--against`](../operate/check-changes.md) makes an absent target an error if an earlier commit had it.

An invalid file or resource that does not configure a mesh gets a warning there, and a resource that several directories define gets an Info.
In a Git repository, several directories can define the same Service, ServiceEntry or DestinationRule.
A port or subset is then wrong only if the nearest definition does not have it.
The nearest definition is the one whose path begins with most of the route's directories.
A resource without a namespace gets the one that a Flux Kustomization or an Application gives to its directory.

A resource that was skipped or cannot be read lowers only the findings that it could change, and these name it.
The references of a route with a variable such as `${DOMAIN}` are still checked.

## Hide findings

- For one run: `-S 'IST0118=Service default/*'`. Both sides may contain `*`.
- Permanently: the annotation `galley.istio.io/analyze-suppress: IST0118,IST0108` on a resource. `*` means all codes.
- `--output-threshold` sets the lowest level that is shown, `--failure-threshold` the lowest level with which the command fails.

| exit code | meaning |
|---|---|
| 0 | no finding at or above the failure threshold |
| 1 | a finding at or above the failure threshold |
| 2 | usage error |
| 4 | no such finding, but the [result is unknown](results.md): configuration of a mesh was skipped (MD0190), the input is empty (MD0070), or the control plane has not analyzed its latest changes (MD0199). With `-o json`, each such finding has the list `unknown`. |
| 65 | a file is not readable |

"""

TABLES = (("IST", "Istio's codes"), ("MD", "meshd's codes"))


def page() -> str:
    """The complete page."""
    return HEAD + "\n".join(part for prefix, title in TABLES for part in _table(prefix, title)) + "\n"


def _table(prefix: str, title: str) -> Iterator[str]:
    yield f"## {title}"
    yield ""
    for code in sorted(CODES.values(), key=lambda each: each.code):
        if code.code.startswith(prefix):
            yield from _section(code)


def _section(code: Code) -> Iterator[str]:
    yield f'<a id="{code.code.lower()}"></a>'
    yield f"### {code.code} {code.name}"
    yield ""
    yield f"*{code.level.value}.* {code.meaning}"
    if code.hint:
        yield f"**Fix:** {code.hint}"
    if code.unused_reason:
        yield f"Not reported: {code.unused_reason}"
    found_by = _found_by(code)
    if found_by:
        yield f"Found by {', '.join(found_by)}."
    yield ""


def _found_by(code: Code) -> list[str]:
    """The analyzers that report a code: Istio's by name, then meshd's own."""
    reporting = [analyzer for analyzer in FILE_ANALYZERS if code in analyzer.codes]
    reporting.sort(key=lambda each: (True, "") if each.name.startswith("meshd.") else (False, each.name))
    return [f"`{analyzer.name}`{_mark(analyzer)}" for analyzer in reporting]


def _mark(analyzer: Analyzer) -> str:
    if analyzer.files_only:
        return f" (files only: {analyzer.files_only})"
    return " (delayed)" if analyzer.delayed else ""
