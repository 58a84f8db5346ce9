"""``meshd explain`` and ``meshd describe``: commands that explain what the configuration does."""

from __future__ import annotations

import json
import shutil
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, NamedTuple

import typer

from meshd.cli.options import parsers, shared
from meshd.cli.options.shared import grouped
from meshd.cli.output import OutputOption, coloured, emit_data, output_format

if TYPE_CHECKING:
    from meshd.analysis.explain.request import ExplainRequest


# ``meshd explain``.

NOT_SERVED = 3
METHODS = frozenset({"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "CONNECT", "TRACE"})


class Whither(NamedTuple):
    """The request to explain."""

    method: Annotated[
        str, typer.Argument(metavar="METHOD", show_default=False, help="GET, POST, ...; GET if you omit it.")
    ] = ""
    url: Annotated[
        str,
        typer.Argument(
            metavar="URL",
            show_default=False,
            help="As in http://reviews:9080/reviews/0. Use tcp:// for TCP connections.",
        ),
    ] = ""

    def request(self) -> dict[str, Any]:
        """The same as ``Question`` needs it. The method is optional, may come second, and may be in lower case."""
        words = [word for word in (self.method, self.url) if word]
        method = next((word for word in words if word.upper() in METHODS), "")
        if method:
            words.remove(method)
        elif len(words) > 1:
            return {"method": self.method, "url": self.url}
        return {"method": method.upper() or "GET", "url": "".join(words)}


class Deciding(NamedTuple):
    """The source of the configuration."""

    file: Annotated[
        list[Path] | None,
        typer.Option(
            "--file",
            "-f",
            "--config",
            "-c",
            metavar="PATH",
            help="Files and directories of configuration; `-` is stdin (repeatable).",
        ),
    ] = None
    control: Annotated[
        str,
        typer.Option(
            "--control",
            metavar="URL",
            help="Ask a running control plane: https://HOST:15012, or its console at http://HOST:15014.",
            show_default="without --file, your control plane on this machine, else the one of the last `meshd login`",
        ),
    ] = ""


class Call(NamedTuple):
    """The caller, the proxy, and the details of the connection that the URL does not define."""

    sender: Annotated[
        str,
        typer.Option(
            "--from",
            envvar="MESHD_EXPLAIN_FROM",
            metavar="NAMESPACE/ACCOUNT",
            help="The caller. First its sidecar decides, then the sidecar of the called service. The names that"
            " `meshd proxy-status` prints are also possible.",
        ),
    ] = ""
    through: Annotated[
        str,
        typer.Option("--through", metavar="NAME", help="The gateway that receives the request, as in ingressgateway."),
    ] = ""
    mode: Annotated[
        str,
        typer.Option(
            "--mode",
            metavar="outbound|inbound|gateway",
            help="Explain only the decision of one proxy, in this direction.",
        ),
    ] = ""
    labels: Annotated[
        list[str] | None, typer.Option("--labels", "-l", metavar="KEY=VALUE", help="Labels of the proxy (repeatable).")
    ] = None
    namespace: Annotated[str, typer.Option("--namespace", "-n", metavar="NAME", help="Namespace of the proxy.")] = ""
    proxy_ip: Annotated[str, typer.Option("--proxy-ip", metavar="IP", help="Address of the proxy's workload.")] = ""
    header: Annotated[
        list[str] | None, typer.Option("--header", "-H", metavar="'NAME: VALUE'", help="A header (repeatable).")
    ] = None
    claims: Annotated[
        str,
        typer.Option(
            "--claims", metavar="JSON", help='The claims of the caller\'s JWT, as in \'{"iss": "me", "sub": "anna"}\'.'
        ),
    ] = ""
    address: Annotated[
        str,
        typer.Option(
            "--address", metavar="IP:PORT", help="The address that the client connects to.", show_default="from the URL"
        ),
    ] = ""
    protocol: Annotated[
        str,
        typer.Option("--protocol", metavar="http|http2|tcp", help="The protocol of the client.", show_default="http"),
    ] = ""
    tls: Annotated[
        str,
        typer.Option(
            "--tls",
            metavar="plaintext|tls|mtls",
            help="The encryption of the connection.",
            show_default="tls for https",
        ),
    ] = ""
    sni: Annotated[
        str, typer.Option("--sni", metavar="NAME", help="The server name for TLS (SNI).", show_default="the URL's host")
    ] = ""
    alpn: Annotated[
        str,
        typer.Option(
            "--alpn", metavar="LIST", help="The protocols that the client offers (ALPN), separated by commas."
        ),
    ] = ""
    peer: Annotated[
        str, typer.Option("--peer", metavar="SPIFFE-ID", help="The SPIFFE ID of the client (with --tls mtls).")
    ] = ""
    client: Annotated[str, typer.Option("--client", metavar="IP", help="The IP address of the client.")] = ""

    def said(self) -> dict[str, Any]:
        """The same as ``Question`` needs it."""
        flags = {
            "from": self.sender,
            "through": self.through,
            "mode": self.mode,
            "labels": [each for text in self.labels or () for each in text.split(",")],
            "namespace": self.namespace,
            "proxy-ip": self.proxy_ip,
            "headers": list(self.header or ()),
            "claims": self.claims,
            "address": self.address,
            "protocol": self.protocol,
            "tls": self.tls,
            "sni": self.sni,
            "alpn": self.alpn,
            "peer": self.peer,
            "client": self.client,
        }
        return {key: value for key, value in flags.items() if value}


def optional_format(text: str) -> str:
    """Parse the name of an output format. "" (the default) depends on the other flags."""
    return output_format(text) if text else ""


class More(NamedTuple):
    """Several requests in one run, and the output."""

    calls: Annotated[
        Path | None,
        typer.Option(
            "--calls", metavar="FILE", help="A YAML list of requests, with the names of these flags; `-` is stdin."
        ),
    ] = None
    mesh_config: Annotated[Path | None, typer.Option("--mesh-config", metavar="FILE", help="MeshConfig.")] = None
    mesh_networks: Annotated[Path | None, typer.Option("--mesh-networks", metavar="FILE", help="MeshNetworks.")] = None
    output: Annotated[
        str,
        typer.Option(
            "--output",
            "-o",
            parser=optional_format,
            metavar="table|json|yaml",
            help="The format of the output.",
            show_default="table; json for --calls",
        ),
    ] = ""
    verbose: Annotated[
        bool, typer.Option("--verbose", "-v", help="Also show the rules that did not match, and the headers.")
    ] = False


@grouped
def explain(*, whither: Whither, deciding: Deciding, call: Call, more: More) -> None:
    """Explain what the mesh does with a request, rule by rule. It sends no traffic.

    It runs the same code that routes and authorizes requests in a proxy. Exit code 0: the request is served; 3: it is
    denied, or has no route.

    Example: meshd explain GET http://reviews:9080/ --file mesh/ --from default/productpage -H 'end-user: jason'
    """
    request, flags = whither.request(), call.said()
    form = more.output or ("json" if more.calls else "table")
    check(deciding, more, request["url"])
    place = parsers.asked_control(deciding.control)
    from meshd.analysis.explain.request import InvalidRequestSpec
    from meshd.cli.explain.requests import question, questions

    try:
        asked = questions(more.calls, flags) if more.calls else (question({**flags, **request}),)
        texts = {"verbose": more.verbose, "colour": coloured(sys.stdout)} if form == "table" else None
        files = deciding.file
        answers = from_files(asked, files, more, texts) if files else from_control(asked, place, texts)
        served = True
        for number, answer in enumerate(answers):
            served = served and answer["served"]
            show(answer, form, first=not number, several=more.calls is not None)
    except InvalidRequestSpec as error:
        raise typer.BadParameter(error.message) from error
    if not served:
        raise typer.Exit(NOT_SERVED)


def check(deciding: Deciding, more: More, url: str) -> None:
    """Reject combinations of flags that are not valid."""
    if (more.calls is None) == (not url):
        raise typer.BadParameter("give METHOD and URL, or --calls FILE", param_hint="URL")
    if deciding.file and deciding.control:
        raise typer.BadParameter("give --file or --control, not both", param_hint="--file")
    if not deciding.file and (more.mesh_config or more.mesh_networks):
        raise typer.BadParameter("--mesh-config and --mesh-networks need --file: a control plane has its own")


def from_files(
    asked: tuple[ExplainRequest, ...], config: Sequence[Path], more: More, texts: dict[str, bool] | None
) -> Iterator[dict[str, Any]]:
    """Answer from files. Resources that are not valid are listed on stderr."""
    from meshd.analysis.explain.hops import explain as explain_call
    from meshd.cli.explain.local import load_mesh_configuration, relevant_findings
    from meshd.config.kinds.problems import Level

    world, findings = load_mesh_configuration(config, more.mesh_config, more.mesh_networks)
    said: set[str] = set()
    for finding in findings:
        if finding.level is Level.ERROR:
            print(f"meshd: ignored: {finding}", file=sys.stderr)
    if not world.documents:
        print(f"meshd: there is no configuration in {', '.join(map(str, config))}: the mesh is empty", file=sys.stderr)
    for question in asked:
        found = explain_call(world, question)
        for finding in relevant_findings(findings, found, world):
            if str(finding) not in said:
                print(f"meshd: {finding}", file=sys.stderr)
                said.add(str(finding))
        answer = {"served": found.served, "explanation": found.to_json(), "text": None}
        if texts is not None:
            from meshd.analysis.explain.text import explanation_text

            answer["text"] = explanation_text(found, **texts)
        yield answer


def from_control(asked: tuple[ExplainRequest, ...], place: str, texts: dict[str, bool] | None) -> list[dict[str, Any]]:
    """Answer from a running control plane. Without an address, it is this user's own on this machine."""
    from meshd.cli.explain.remote import ask

    return ask(place, asked, texts)


def show(answer: dict[str, Any], form: str, *, first: bool, several: bool) -> None:
    """Print one answer."""
    if form == "table":
        print(answer["text"] if first else f"\n{answer['text']}")
    elif form == "yaml":
        if several:
            print("---")
        emit_data("yaml", answer["explanation"])
    else:
        print(json.dumps(answer["explanation"], indent=None if several else 2))


# ``meshd describe``.

KINDS = frozenset({"service", "svc", "services", "pod", "po", "pods", "workload"})
"""The words ``service`` and ``pod``, which istioctl and kubectl need before a name. Here they are optional."""


NameArgument = Annotated[
    str,
    typer.Argument(
        metavar="SERVICE|WORKLOAD",
        help="A service: reviews, reviews.default or its full host name. Or a workload, as default/reviews-v1, or the name of a proxy.",
        show_default=False,
    ),
]


def describe(
    name: NameArgument,
    paths: Annotated[
        list[Path] | None,
        typer.Argument(
            metavar="[PATH]...",
            help="Files and directories of YAML; `-` is standard input. Without them the control plane is used.",
            show_default=False,
        ),
    ] = None,
    file: shared.FilesOption = None,
    namespace: shared.NamespaceOption = "default",
    control: shared.AskedControlOption = "",
    output: OutputOption = "table",
) -> None:
    """Show the configuration of a service or workload on one page.

    The page has its ports and workloads, the routes of its requests with file and line, subsets, mutual TLS,
    authorization policies in their order, and findings. Important problems come first, such as a policy that denies
    all requests, or a subset without workloads. A running control plane adds the state of the proxies and the
    endpoints that they have ejected.
    """
    if name in KINDS and paths and len(paths) == 1 and not paths[0].exists():
        # istioctl needs the word ``service``: `describe service reviews`.
        name, paths = str(paths[0]), None
    kind, slash, bare = name.partition("/")
    if slash and kind in KINDS:
        name = bare
    paths = [*(file or ()), *(paths or ())]
    if paths and control:
        raise typer.BadParameter("give PATH or --control, not both", param_hint="--control")
    from meshd.analysis.describe.format import description_text
    from meshd.cli.explain.remote import describe_from_control_plane, describe_from_files

    found = (
        describe_from_files(name, namespace, paths) if paths else describe_from_control_plane(name, namespace, control)
    )
    if output != "table":
        emit_data(output, found.to_json())
        return
    now = time.time()  # noqa: TID251 - a one-shot command is its own composition root
    for line in description_text(found, min(shutil.get_terminal_size().columns, 100), now):
        print(line)
