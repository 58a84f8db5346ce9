"""Commands that judge a running mesh, a request or a certificate."""

import signal
import socket
import sys

import pytest
import trustme

from meshd.protocol.messages.proxy import NodesResponse, write
from tests.support.builders.resources import joined, resource
from tests.support.system.http import Handler, ThreadedServer, fetch
from tests.support.system.namespaces import reason_against
from tests.support.system.ports import free_port
from tests.support.system.programs import (
    NO_SERVERS,
    ONLY_ADMIN,
    answering,
    environment,
    finished_forked,
    gateway_port,
    run_command,
    running_control,
    running_forked,
    running_gateway,
    until,
)

SITE = answering(8080, "hello")
SCRIPT = """---
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata: {name: login, namespace: istio-system}
spec:
  configPatches:
  - applyTo: HTTP_FILTER
    match: {context: GATEWAY}
    patch:
      operation: INSERT_FIRST
      value:
        name: envoy.filters.http.lua
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua
          inlineCode: "function envoy_on_request(handle) end"
"""
DENY_ALL = resource("AuthorizationPolicy", "nobody", "{}", namespace="istio-system")
URL = "http://shop.example:8080/"


def start_mesh(trial, config=SITE):
    """A control plane and its gateway."""
    control = trial.enter(running_control(trial.home, config=config))
    gateway = trial.enter(running_forked(trial.home, "gateway", "--port", "8080=127.0.0.1:0", *ONLY_ADMIN))
    gateway.wait_for("INFO ready")
    return control, gateway


def console_of(control):
    return "http://" + control.wait_for(r"console=http://([^\s/]+)")[1]


def hang(trial, program):
    program.signal(signal.SIGSTOP)
    trial.stack.callback(program.signal, signal.SIGCONT)


def explains(config, says):
    def scenario(trial):
        start_mesh(trial, config)
        trial.judge("explain", URL, "--through", "ingressgateway", says=says)

    return scenario


def mesh_is_healthy(trial):
    start_mesh(trial)
    trial.judge("check", says="1 proxy, all connected")


def no_control_plane_runs(trial):
    trial.judge("check", says="no running control plane")


def proxy_cannot_be_asked(trial):
    config = trial.write("site.yaml", SITE)
    arguments = ("gateway", "--config", str(config), "--port", "8080=127.0.0.1:0")
    trial.enter(running_forked(trial.home, *arguments, *ONLY_ADMIN)).wait_for("INFO ready")
    trial.enter(running_forked(trial.home, *arguments, *NO_SERVERS, "--state", "other")).wait_for("INFO ready")
    trial.judge("check", says="1 proxy with --admin off, not checked")


def replica_is_silent(trial):
    """Only the control planes of a Kubernetes cluster ask each other."""

    class Console(Handler):
        def do_GET(self):
            self.reply(200, write(NodesResponse((), incomplete=("the control plane b did not respond in time",))))

    console = trial.enter(ThreadedServer(Console))
    trial.judge("proxy-status", "--control", console.url, says="some proxies may be missing")


def proxies_are_listed(trial):
    start_mesh(trial)
    trial.judge("proxy-status", says="SYNCED")


def namespace_is_mistyped(trial):
    start_mesh(trial)
    trial.judge("proxy-status", "-n", "istio-sytem", says=r"did you mean istio-system\?")


def describes(name, says):
    def scenario(trial):
        service = resource("Service", "shop", "{ports: [{name: http, port: 80}]}")
        trial.judge("describe", name, trial.write("shop.yaml", service), says=says)

    return scenario


def send_request(gateway):
    """Returns its ID."""
    fetch(f"http://127.0.0.1:{gateway_port(gateway)}/")
    tapped = until(
        lambda: finished_forked(gateway.home, "tap", "--since", "1m", "-o", "json")[1].partition('"id": "')[2]
    )
    return tapped.partition('"')[0]


def request_is_recorded(trial):
    gateway, _, _ = trial.enter(running_gateway(trial.home))
    trial.judge("why", send_request(gateway), says="Slowest hop")


def asks_for_another_request(*flags, says):
    def scenario(trial):
        trial.enter(running_gateway(trial.home, *flags))
        trial.judge("why", "abcdef", says=says)

    return scenario


def reloads(config, says):
    def scenario(trial):
        gateway, _, _ = trial.enter(running_gateway(trial.home))
        trial.write("ingress.yaml", config)
        trial.judge("reload", gateway.process.pid, says=says)

    return scenario


def process_reports_nothing(trial):
    # This command has no socket for reloads.
    _, _, admin = trial.enter(running_gateway(trial.home))
    program = trial.enter(running_forked(trial.home, "tap", admin))
    trial.judge("reload", program.process.pid, says="reported no result")


def notifies(status, says):
    class Hook(Handler):
        def do_POST(self):
            self.read_body()
            self.reply(status, b"")

    def scenario(trial):
        webhook = trial.enter(ThreadedServer(Hook))
        trial.enter(running_control(trial.home, f"--notify={webhook.url}/hook"))
        trial.judge("notify", "test", says=says)

    return scenario


def verifies(*flags, says, hangs=False):
    def scenario(trial):
        control, _ = start_mesh(trial)
        identity = next(trial.home.rglob("identity.json"))
        if hangs:
            hang(trial, control)
        trial.judge("cert", "verify", identity, *flags, says=says)

    return scenario


def certificate_is_shown(trial):
    trial.judge("cert", "show", trial.write("ca.pem", trustme.CA().cert_pem.bytes().decode()), says="trustme")


def file_has_no_certificate(trial):
    trial.judge("cert", "show", trial.write("ca.pem", "text"), says="ca.pem")


def handshake_succeeds(trial):
    control, _ = start_mesh(trial)
    address = control.wait_for(r"api=https://(\S+)")[1]
    trial.judge("cert", "explain", address, "--alpn", "h2,http/1.1", says="The handshake succeeds")


def port_is_closed(trial):
    start_mesh(trial)
    trial.judge("cert", "explain", f"127.0.0.1:{free_port()}", says="The handshake fails")


def start_ordering_gateway(trial, authority_port):
    """A standalone gateway that orders a certificate from a CA at this port."""
    acme = ("--acme", "you@shop.example", "--acme-directory", f"https://127.0.0.1:{authority_port}/dir")
    ports = ("--port", "80=127.0.0.1:0", "--port", "443=127.0.0.1:0")
    site = ("--publish", f"shop.example.com=:{free_port()}")
    gateway = trial.enter(running_forked(trial.home, "gateway", *site, *acme, *ports, *ONLY_ADMIN))
    gateway.wait_for("INFO ready")
    return gateway


def silent_port(trial):
    return trial.enter(socket.create_server(("127.0.0.1", 0))).getsockname()[1]


def nothing_is_ordered(command):
    def scenario(trial):
        trial.enter(running_control(trial.home))
        trial.judge("cert", command, says="no automatic certificates")

    return scenario


def order_fails(command):
    def scenario(trial):
        start_ordering_gateway(trial, free_port()).wait_for("no new certificate")
        trial.judge("cert", command, says="shop.example.com: ")

    return scenario


def order_does_not_finish(trial):
    start_ordering_gateway(trial, silent_port(trial))
    trial.judge("cert", "retry", "--timeout", "500ms", says="have not finished")


def only_the_gateway_responds(trial):
    control = trial.enter(running_control(trial.home))
    start_ordering_gateway(trial, silent_port(trial))
    hang(trial, control)
    trial.judge("cert", "list", says="its certificates are missing")


def captures(command, *, has_iptables, says):
    """The command gets its own network and its own /run, because it changes both."""

    def scenario(trial):
        if reason := reason_against():
            pytest.skip(reason)
        if not has_iptables:
            trial.write("bin/iptables-save", "#!/bin/sh\nexit 1\n").chmod(0o755)
        output = "" if trial.has_reader else "2>&1 | :"
        script = f"mount -t tmpfs none /run; ip link set lo up; PATH={trial.home}/bin:$PATH; {sys.executable} -m meshd capture {command} {output}"
        words = ["unshare", "--net", "--mount", "bash", "-o", "pipefail", "-c", script]
        result = run_command(words, env=environment(trial.home))
        assert result.returncode == int(trial.cell.partition(":")[0]), result.stderr
        assert says in result.stderr or not trial.has_reader
        trial.is_judged = True

    return scenario


SCENARIOS = {
    ("explain", "yes"): explains(SITE, says="direct-response 200"),
    ("explain", "no"): explains(joined(SITE, DENY_ALL), says="deny 403"),
    ("explain", "unknown"): explains(joined(SITE, SCRIPT), says="EnvoyFilter istio-system/login can still refuse"),
    ("check", "yes"): mesh_is_healthy,
    ("check", "no"): no_control_plane_runs,
    ("check", "unknown"): proxy_cannot_be_asked,
    ("proxy-status", "yes"): proxies_are_listed,
    ("proxy-status", "no"): namespace_is_mistyped,
    ("proxy-status", "unknown"): replica_is_silent,
    ("describe", "yes"): describes("shop", says="Service shop.default"),
    ("describe", "no"): describes("shoop", says="did you mean shop"),
    ("why", "yes"): request_is_recorded,
    ("why", "no"): asks_for_another_request(says="no request 'abcdef'"),
    ("why", "unknown"): asks_for_another_request("--limit", "recorded=0", says="cannot record requests"),
    ("reload", "yes"): reloads(answering(8080, "new"), says="^$"),
    ("reload", "no"): reloads(SITE.replace("status", "state"), says="unknown field"),
    ("reload", "unknown"): process_reports_nothing,
    ("notify test", "yes"): notifies(200, says="has accepted"),
    ("notify test", "no"): notifies(404, says="not delivered"),
    ("cert show", "yes"): certificate_is_shown,
    ("cert show", "no"): file_has_no_certificate,
    ("cert verify", "yes"): verifies(says="is valid"),
    ("cert verify", "no"): verifies("--id", "spiffe://cluster.local/ns/default/sa/other", says="is not valid"),
    ("cert verify", "unknown"): verifies(says="bans and revocation lists are not checked", hangs=True),
    ("cert explain", "yes"): handshake_succeeds,
    ("cert explain", "no"): port_is_closed,
    ("cert list", "yes"): nothing_is_ordered("list"),
    ("cert list", "no"): order_fails("list"),
    ("cert list", "unknown"): only_the_gateway_responds,
    ("cert retry", "yes"): nothing_is_ordered("retry"),
    ("cert retry", "no"): order_fails("retry"),
    ("cert retry", "unknown"): order_does_not_finish,
    ("capture install", "yes"): captures("install", has_iptables=True, says="connections are captured"),
    ("capture install", "no"): captures("install", has_iptables=False, says="iptables"),
    ("capture remove", "yes"): captures("remove", has_iptables=True, says="no rules to remove"),
    ("capture remove", "no"): captures("remove", has_iptables=False, says="iptables"),
}
