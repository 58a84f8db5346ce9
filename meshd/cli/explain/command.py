"""``meshd explain``: its flags and its output."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, NamedTuple

import typer

from meshd.cli.options import parsers
from meshd.cli.options.shared import expand_flag_groups, other_flags
from meshd.cli.output import emit_data, output_format, print_message, use_colour
from meshd.text import printable
from meshd.unknown import Unknown, UnknownResult

if TYPE_CHECKING:
    from meshd.analysis.explain.request import ExplainRequest


NOT_SERVED = 3
METHODS = frozenset({"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "CONNECT", "TRACE"})


class TargetFlags(NamedTuple):
    """The request to explain."""

    method: Annotated[str, typer.Argument(metavar="METHOD", help="The HTTP method. The default is GET.")] = ""
    url: Annotated[
        str, typer.Argument(metavar="URL", help="As in http://reviews:9080/reviews/0. Use tcp:// for TCP connections.")
    ] = ""

    def request(self) -> dict[str, Any]:
        """The method and the URL for ``ExplainRequest.of``. The method is optional, may come second, and may be in lower case."""
        words = [word for word in (self.method, self.url) if word]
        method = next((word for word in words if word.upper() in METHODS), "")
        if method:
            words.remove(method)
        elif len(words) > 1:
            return {"method": self.method, "url": self.url}
        return {"method": method.upper() or "GET", "url": "".join(words)}


class SourceFlags(NamedTuple):
    """The source of the configuration."""

    file: Annotated[
        list[Path] | None,
        typer.Option(
            "--file",
            "-f",
            metavar="PATH",
            help="Configuration files and directories; `-` is standard input (repeatable).",
        ),
    ] = None
    control: Annotated[
        str,
        typer.Option(
            "--control",
            metavar="URL",
            help="Query a running control plane: https://HOST:15012, or its console at http://HOST:15014.",
            show_default="without --file, your control plane on this machine, else the one of the last `meshd login`",
        ),
    ] = ""


class CallFlags(NamedTuple):
    """The caller, the proxy, and the details of the connection that the URL does not define."""

    sender: Annotated[
        str,
        typer.Option(
            "--from",
            envvar="MESHD_EXPLAIN_FROM",
            metavar="NAMESPACE/ACCOUNT",
            help="The calling workload, or another name that meshd prints for it. The request passes its sidecar, "
            "then the server's.",
        ),
    ] = ""
    through: Annotated[
        str,
        parsers.name_option("--through", help="The gateway that receives the request, as in ingressgateway."),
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
        list[str] | None,
        typer.Option(
            "--labels",
            "-l",
            metavar="KEY=VALUE",
            help="The proxy's labels (repeatable). A running mesh needs them for a caller that it does not know.",
        ),
    ] = None
    namespace: Annotated[str, parsers.namespace_option(help="The proxy's namespace.")] = ""
    proxy_ip: Annotated[str, typer.Option("--proxy-ip", metavar="IP", help="The workload's IP address.")] = ""
    header: Annotated[
        list[str] | None, typer.Option("--header", "-H", metavar="'NAME: VALUE'", help="A request header (repeatable).")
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
        typer.Option("--protocol", metavar="http|http2|tcp", help="The client's protocol.", show_default="http"),
    ] = ""
    tls: Annotated[
        str,
        typer.Option(
            "--tls",
            metavar="plaintext|tls|mtls",
            help="The connection's TLS mode.",
            show_default="tls for https",
        ),
    ] = ""
    sni: Annotated[
        str, parsers.name_option("--sni", help="The server name for TLS (SNI).", show_default="the URL's host")
    ] = ""
    alpn: Annotated[
        str,
        typer.Option(
            "--alpn", metavar="LIST", help="The protocols that the client offers (ALPN), separated by commas."
        ),
    ] = ""
    peer: Annotated[
        str, typer.Option("--peer", metavar="SPIFFE-ID", help="The client's SPIFFE ID (with --tls mtls).")
    ] = ""
    client: Annotated[str, typer.Option("--client", metavar="IP", help="The client's IP address.")] = ""

    def values(self) -> dict[str, Any]:
        """The flags that are set, for ``ExplainRequest.of``."""
        flags = {
            "from": self.sender,
            "labels": [each for text in self.labels or () for each in text.split(",")],
            "proxy-ip": self.proxy_ip,
            "headers": list(self.header or ()),
            **other_flags(self, "sender", "labels", "proxy_ip", "header"),
        }
        return {key: value for key, value in flags.items() if value}


def optional_format(text: str) -> str:
    """Parse the name of an output format. "" (the default) depends on the other flags."""
    return output_format(text) if text else ""


class OutputFlags(NamedTuple):
    """Several requests in one run, and the output."""

    calls: Annotated[
        Path | None,
        parsers.file_option(
            "--calls", help="A YAML list of requests, with the names of these flags; `-` is standard input."
        ),
    ] = None
    mesh_config: Annotated[Path | None, parsers.file_option("--mesh-config", help="A file with a MeshConfig.")] = None
    mesh_networks: Annotated[Path | None, parsers.file_option("--mesh-networks", help="A file with MeshNetworks.")] = (
        None
    )
    output: Annotated[
        str,
        typer.Option(
            "--output",
            "-o",
            parser=optional_format,
            metavar="table|json|yaml",
            help="The output format.",
            show_default="table; json for --calls",
        ),
    ] = ""
    verbose: Annotated[
        bool, typer.Option("--verbose", "-v", help="Also show the rules that did not match, and the headers.")
    ] = False


@expand_flag_groups
def explain(*, target: TargetFlags, source: SourceFlags, call: CallFlags, options: OutputFlags) -> None:
    """Explain what the mesh does with a request, rule by rule. It sends no traffic.

    It runs the same code that routes and authorizes requests in a proxy. Exit code 0: the request is served; 3: it is
    denied, or has no route; 4: unknown, for example because an external authorizer decides.

    Example: meshd explain GET http://reviews:9080/ --file mesh/ --from default/productpage -H 'end-user: jason'
    """
    request, flags = target.request(), call.values()
    output_type = options.output or ("json" if options.calls else "table")
    check_flags(source, options, request["url"])
    url = parsers.control_or_console_url(source.control)
    from meshd.analysis.explain.request import InvalidRequestSpec
    from meshd.cli.explain.requests import read_requests, request_from_flags

    try:
        requests = read_requests(options.calls, flags) if options.calls else (request_from_flags({**flags, **request}),)
        text_options = (
            {"verbose": options.verbose, "colour": use_colour(sys.stdout)} if output_type == "table" else None
        )
        files = source.file
        if files:
            responses: Iterable[dict[str, Any]] = explain_from_files(requests, files, options, text_options)
        else:
            from meshd.cli.explain.remote import fetch_explanations

            responses = fetch_explanations(url, requests, text_options)
        is_refused = False
        unknown: list[Unknown] = []
        for number, response in enumerate(responses):
            reasons = response["explanation"].get("unknown", ())
            is_refused = is_refused or not (response["served"] or reasons)
            unknown += (Unknown(printable(each["missing"]), printable(each["hint"])) for each in reasons)
            print_explanation(response, output_type, first=not number, several=options.calls is not None)
    except InvalidRequestSpec as error:
        raise typer.BadParameter(error.message) from error
    if is_refused:
        raise typer.Exit(NOT_SERVED)
    if unknown:
        raise UnknownResult(dict.fromkeys(unknown))


def check_flags(source: SourceFlags, options: OutputFlags, url: str) -> None:
    """Reject combinations of flags that are not valid."""
    if (options.calls is None) == (not url):
        raise typer.BadParameter("give METHOD and URL, or --calls FILE", param_hint="URL")
    if source.file and source.control:
        raise typer.BadParameter("give --file or --control, not both", param_hint="--file")
    if not source.file and (options.mesh_config or options.mesh_networks):
        raise typer.BadParameter("--mesh-config and --mesh-networks need --file: a control plane has its own")


def explain_from_files(
    requests: tuple[ExplainRequest, ...],
    paths: Sequence[Path],
    options: OutputFlags,
    text_options: dict[str, bool] | None,
) -> Iterator[dict[str, Any]]:
    """Explain the requests with files. Resources that are not valid are listed on stderr."""
    from meshd.analysis.explain.hops import explain as explain_call
    from meshd.analysis.explain.masks import masked_explanation, secret_headers
    from meshd.cli.explain.local import load_mesh_configuration, relevant_findings
    from meshd.config.kinds.problems import Level

    configuration, findings = load_mesh_configuration(paths, options.mesh_config, options.mesh_networks)
    printed: set[str] = set()
    for finding in findings:
        if finding.level is Level.ERROR:
            print_message(f"ignored: {finding}")
    if not configuration.documents:
        print_message(f"there is no configuration in {', '.join(map(str, paths))}: the mesh is empty")
    secrets = secret_headers(configuration.mesh)
    for request in requests:
        explanation = masked_explanation(explain_call(configuration, request), secrets)
        for finding in relevant_findings(findings, explanation, configuration):
            if str(finding) not in printed:
                print_message(str(finding))
                printed.add(str(finding))
        response = {"served": explanation.served, "explanation": explanation.to_json(), "text": None}
        if text_options is not None:
            from meshd.analysis.explain.text import explanation_text

            response["text"] = explanation_text(explanation, **text_options)
        yield response


def print_explanation(response: dict[str, Any], output_type: str, *, first: bool, several: bool) -> None:
    """Print one explanation."""
    if output_type == "table":
        print(response["text"] if first else f"\n{response['text']}")
    elif output_type == "yaml":
        if several:
            print("---")
        emit_data("yaml", response["explanation"])
    else:
        print(json.dumps(response["explanation"], indent=None if several else 2))
