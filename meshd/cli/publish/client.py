"""Sends the plan of ``meshd publish`` to the control plane, and finds out what the site still needs."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Collection, Iterator, Sequence
from pathlib import Path

import attrs
import typer

from meshd.analysis.sites.listing import COLUMNS, listen_ports_of, other_routes, site_rows
from meshd.certs.acme.records import WAITING
from meshd.certs.local.names import is_own_machine
from meshd.certs.local.trust import LOCAL_ISSUER
from meshd.cli.cert.acme import error_explanation, list_control_certificates, trust_instructions, wait_for_orders
from meshd.cli.clock import wall_clock
from meshd.cli.config.client import findings_of, send_request, wait_for_version
from meshd.cli.config.generated import write_generated
from meshd.cli.config.output import NOT_DONE, finish_change, print_rejection, show_findings
from meshd.cli.output import emit, print_message
from meshd.cli.password import ask_for_entry
from meshd.cli.publish.hints import gateway_hint, https_hint
from meshd.cli.publish.plan import KINDS, Plan, Planner
from meshd.cli.publish.ports import parse_site_url
from meshd.config.documents.passwords import SitePassword, parse_password
from meshd.config.documents.publish import (
    INGRESS_SELECTOR,
    CertificateFiles,
    Destination,
    Site,
    is_public_name,
    resources_text,
    site_url,
)
from meshd.config.model.findings import BYPASS_CODES
from meshd.config.model.hosts import GATEWAY_NAMESPACE, service_host
from meshd.errors import ConfigError, MeshdError
from meshd.htpasswd import entry_problem
from meshd.protocol.messages.docker import DOCKER_GATEWAY
from meshd.protocol.messages.health import ERROR
from meshd.protocol.messages.operator import (
    CONTROL_PLANE,
    ChangeResponse,
    FindingRow,
    ObjectRow,
    ObjectsRequest,
    ObjectsResponse,
    WaitRequest,
    WaitResponse,
)
from meshd.protocol.messages.problems import ApplicationFault
from meshd.protocol.messages.proxy import GatewayNode, NodesResponse
from meshd.text import first_names, printable
from meshd.unknown import Unknown, UnknownResult

_SELECTOR = " ".join(map("=".join, INGRESS_SELECTOR.items()))
MAX_LISTED_ROUTES = 3


def read_site(text: str) -> tuple[Site, int]:
    """Parse the argument. Returns the site, and the port in its URL or 0."""
    try:
        return parse_site_url(text)
    except ConfigError as error:
        raise typer.BadParameter(error.message, param_hint="HOST") from error


def read_certificate(
    certificate: Path, key: Path | None, hosts: Sequence[str], *, force: bool
) -> tuple[CertificateFiles, tuple[str, str] | None]:
    """Check the files for these hosts, and return their paths and their content.

    With ``force``, they may exist only on the machine of the gateway.
    """
    # The library for certificates is large.
    from meshd.cli.publish.files import SiteCertificate, certificate_files

    try:
        if force and not os.access(certificate.expanduser(), os.R_OK):
            return certificate_files(certificate, key), None
        checked = SiteCertificate.read(certificate, key, wall_clock())
    except ConfigError as error:
        hint = "; if only the gateway can read it, add --force" if isinstance(error.__cause__, OSError) else ""
        raise MeshdError(error.message + hint) from error
    for host in hosts:
        if problem := checked.host_problem(host):
            raise MeshdError(problem)
    for warning in checked.warnings(wall_clock()):
        print_message(printable(warning))
    return checked.files, (checked.served.chain, checked.served.key)


def list_sites(control: str, output: str) -> None:
    """Print the published sites."""
    planner = Change.read(control, dry_run=True, force=False).planner
    local_hosts = {row["host"] for row in list_control_certificates(control) if row["issuer"] == LOCAL_ISSUER}
    rows = site_rows(planner.stored, planner.listen_ports, local_hosts)
    emit(output, COLUMNS, rows, empty="meshd: no site is published; add one with `meshd publish SERVICE HOST`")
    if output == "table" and (others := other_routes(planner.stored)):
        print_message(printable(f"gateways also have the routes of {first_names(others, MAX_LISTED_ROUTES)}"))


def read_site_password(users: Sequence[str], paths: Sequence[str], site: Site) -> SitePassword:
    """Parse the flags, and ask for the passwords of the users without a hash."""
    for path in paths:
        if not path.startswith("/") or "," in path or len(path.split()) > 1:
            raise typer.BadParameter("expected one path, as in /admin", param_hint="--password-path")
    if problem := next(filter(None, (entry_problem(each) for each in users if ":" in each)), ""):
        raise typer.BadParameter(f"{problem}; or write only the user", param_hint="--password")
    if sum(":" not in each for each in users) > 1 and not sys.stdin.isatty():
        raise typer.BadParameter("stdin has only one password: write USER:HASH for the others", param_hint="--password")
    entries = [each if ":" in each else ask_for_entry(each, f"Password for {each}") for each in users]
    try:
        return parse_password(" ".join((*paths, *entries)), (site,))
    except ConfigError as error:
        raise typer.BadParameter(error.message, param_hint="--password") from error


@attrs.frozen
class Change:
    """The configuration that a command has read."""

    control: str
    planner: Planner
    version: str
    dry_run: bool

    @classmethod
    def read(cls, control: str, *, dry_run: bool, force: bool) -> Change:
        """Fetch the resources."""
        responses = [
            send_request(control, ObjectsResponse, "objects?for=sites", ObjectsRequest(each, texts=True))
            for each in KINDS
        ]
        rows = [row for response in responses for row in response.objects]
        nodes, first = send_request(control, NodesResponse, "nodes"), responses[0]
        has_agent = any(node.kind == "agent" for node in nodes.nodes)
        is_compose = first.has_applied and has_agent and all(map(_is_in_docker, nodes.gateways))
        root_namespace = first.root_namespace or GATEWAY_NAMESPACE
        planner = Planner(rows, first.acme, force, root_namespace, listen_ports_of(nodes), is_compose)
        return cls(control, planner, responses[0].version, dry_run)

    @property
    def rows(self) -> Sequence[ObjectRow]:
        return self.planner.rows

    def read_again(self) -> Change:
        return self.read(self.control, dry_run=self.dry_run, force=self.planner.force)

    def send(self, make_plan: Callable[[Planner], Plan]) -> tuple[Plan, str]:
        """Plan a change and carry it out, or show it in a dry run. Returns the plan and the resulting version."""

        def checked_plan(change: Change, force: bool) -> Plan:
            planner = attrs.evolve(change.planner, force=force)
            return planner.check_protection(make_plan(planner))

        plan, response = write_generated(
            self, checked_plan, "published", force=self.planner.force, dry_run=self.dry_run
        )
        if self.dry_run and plan.site is not None:
            _show_dry_run(plan, response)
        else:
            finish_change(response, self.control, dry_run=self.dry_run, wait=False, timeout=0)
        for note in plan.notes:
            print_message(printable(note))
        return plan, response.version


def _show_dry_run(plan: Plan, response: ChangeResponse) -> None:
    """The output is a file for ``meshd apply``."""
    _print_resources(plan)
    for each in plan.deletions:
        print_message(f"this would also delete {each.kind} {each.namespace}/{each.name}")
    findings = findings_of(response.findings)
    show_findings(findings)
    print_rejection(response.changes, findings)
    if any(each.problem for each in response.changes) or any(each.level == "Error" for each in findings):
        raise typer.Exit(NOT_DONE)


def _print_resources(plan: Plan) -> None:
    printed = [each for each in plan.writes if each["kind"] != "Secret"]
    print(resources_text(printed), end="")
    if len(printed) < len(plan.writes):
        print_message("this would also write the Secret of credentialName, which is not printed")


def report(change: Change, plan: Plan, destination: Destination, version: str, timeout: float) -> bool:
    """Print what a published site still needs. False if it fails or is bypassed. Without a version, do not wait."""
    site = plan.site
    assert site is not None
    if _lacks_https(site, plan) and not change.planner.has_acme:
        print_message(f"{site.host} has no HTTPS: {https_hint(change.planner.rows)}")
    if change.dry_run or not version:
        nodes = send_request(change.control, NodesResponse, "nodes")
        if not any(each.kind == "gateway" for each in nodes.nodes):
            print_message(_no_gateway(change))
        return True
    resources = _awaited_names(plan)
    progress = wait_for_version(change.control, WaitRequest(version, resources=tuple(resources)), timeout)
    bypasses, errors = _errors(change.control, plan, progress)
    problems = [*_gateway_problems(change, progress), *errors]
    if set(problems) - {_no_gateway(change)} and _may_use_other_port(site, change.control):
        example = f"{'https' if site.https else 'http'}://{site.host}:PORT{site.path}"
        problems.append(f"if another program has port {site.port}, repeat this command with a free one: {example}")
    if site.https and not problems and site.server.files is None:
        problems += _certificate_problems(change.control, site.host, timeout, resources)
        if plan.alias:
            problems += _certificate_problems(change.control, plan.alias, timeout, resources)
        _print_trust(change.control, site.host)
    nodes = send_request(change.control, NodesResponse, "nodes")
    if site.server.files is not None and not problems:
        problems += _file_problems(nodes, site.server.files)
    problems += _service_problems(nodes, destination)
    for problem in (*problems, *bypasses):
        print_message("\n".join(map(printable, problem.splitlines())))
    url = site_url(site, listen_ports_of(nodes))
    if is_own_machine(site.host):
        print_message(f"{site.host} responds only to clients of the gateway's machine")
    _check_no_proxy_missing(progress, url, [*problems, *bypasses])
    print_message(_summary(url, works=not problems, is_bypassed=bool(bypasses)))
    return not (problems or bypasses)


def _summary(url: str, *, works: bool, is_bypassed: bool) -> str:
    faults = [] if works else ["does not work yet"]
    if is_bypassed:
        faults.append("requests can bypass an access policy")
    return f"{url} is published, but {', and '.join(faults)}" if faults else f"{url} is published"


def _lacks_https(site: Site, plan: Plan) -> bool:
    """Whether a public site has only HTTP, although its user did not ask for that."""
    return is_public_name(site.host) and not site.https and not plan.is_plain_by_choice


def _print_trust(control: str, host: str) -> None:
    for row in list_control_certificates(control):
        if row["host"] == host and row["root"]:
            print_message(f"the certificate is from meshd's local CA. {trust_instructions(row)}")


def _file_problems(nodes: NodesResponse, files: CertificateFiles) -> Iterator[str]:
    """The gateway may run as another user, or on another machine."""
    for status in nodes.certificates:
        if status.state == ERROR and status.name.startswith(f"file {files.certificate} of "):
            yield f"{status.name}: {status.problem}\n  -> {status.fix}"


def _may_use_other_port(site: Site, control: str) -> bool:
    """Whether a site has a port of its own, at a gateway that can open any port."""
    if not site.server.port or site.server.gateway:
        return False
    return not any(map(_is_in_docker, send_request(control, NodesResponse, "nodes").gateways))


def _is_in_docker(gateway: GatewayNode) -> bool:
    return "=".join(DOCKER_GATEWAY) in gateway.labels


def _no_gateway(change: Change) -> str:
    return f"no gateway with the label {_SELECTOR} is connected: {gateway_hint(change.planner.rows)}"


def _written_names(plan: Plan) -> set[str]:
    return {"{} {namespace}/{name}".format(each["kind"], **each["metadata"]) for each in plan.writes}


def _awaited_names(plan: Plan) -> set[str]:
    """The certificate of a new Gateway has its own wait, with its own messages."""
    return {name for name in _written_names(plan) if not name.startswith("Gateway ")}


def _check_no_proxy_missing(progress: WaitResponse, url: str, problems: Collection[str]) -> None:
    """A known problem wins over a proxy that may still run without the site."""
    reasons = [Unknown(printable(f"{part.proxy}: {part.problem}"), printable(part.hint)) for part in progress.missing]
    if reasons and not problems:
        raise UnknownResult(reasons, f"{url} is published")


def _gateway_problems(change: Change, progress: WaitResponse) -> Iterator[str]:
    control = change.control
    nodes = send_request(control, NodesResponse, "nodes")
    if any(each.endswith(f": {_SELECTOR}") for each in nodes.unserved):
        yield _no_gateway(change)
    gateways = {f"{each.name}.{each.namespace}" for each in nodes.nodes if each.kind == "gateway"}
    for each in progress.waiting:
        if each.name in gateways:
            yield f"the gateway {each.name} does not run the change: {each.reason or each.status}"
    yield from (f"{part.proxy}: {part.problem}; {part.hint}" for part in progress.missing if part.is_certain)


def _errors(control: str, plan: Plan, progress: WaitResponse) -> tuple[list[str], list[str]]:
    """The bypasses and the other errors of the written resources, and of the protections that the site opens."""
    names = _written_names(plan) | {part.resource for part in progress.rejected if part.proxy == CONTROL_PLANE}
    bypasses: list[str] = []
    others: list[str] = []
    for finding in send_request(control, tuple[FindingRow, ...], "findings?wait=1"):
        if finding.origin in names and finding.level == "Error":
            errors = bypasses if finding.code in BYPASS_CODES else others
            errors.append(f"{finding.origin}: {finding.message}")
    return bypasses, others


def _certificate_problems(control: str, host: str, timeout: float, resources: Collection[str]) -> Iterator[str]:
    def fetch() -> list[dict[str, str]]:
        return [row for row in list_control_certificates(control) if row["host"] == host]

    if not any(row["expires"] or row["issuer"] == LOCAL_ISSUER for row in fetch()):
        print_message(f"waiting for the certificate of {host}")
    # The control plane needs a moment to notice that a gateway has a new host.
    rows = wait_for_orders(fetch, lambda row: row["state"] == WAITING, timeout)
    if any(row["expires"] for row in rows):
        wait_for_version(control, WaitRequest(resources=tuple(resources)), timeout)
    elif rows and rows[0]["error"]:
        retry = "" if rows[0]["issuer"] == LOCAL_ISSUER else "\n  -> `meshd cert retry` tries again now"
        yield f"there is no certificate for {error_explanation(rows[0])}{retry}"
    else:
        yield f"there is no certificate for {host} yet: `meshd cert list` shows the order"


def _service_problems(nodes: NodesResponse, destination: Destination) -> Iterator[str]:
    sidecars = [
        each for each in nodes.nodes if each.service and service_host(each.service, each.namespace) == destination.host
    ]
    starting = {each.name for each in nodes.unhealthy if each.fault is ApplicationFault.NOT_PROBED}
    if destination.host in nodes.gone or (
        sidecars and not any(each.healthy or each.name in starting for each in sidecars)
    ):
        yield f"{destination.host} has no healthy instance: start the application; `meshd check` shows the details"
