"""The commands that need no row in docs/reference/results.md, each with the arguments of a run."""

import typer

from meshd.cli.commands import build_application

SHOWING = {
    "ca show": "--state state",
    "cert banned": "--state state",
    "cert local-ca": "",
    "completion": "bash",
    "create-remote-secret": "--name west --server https://west.example --file secret.json",
    "external list": "",
    "get": "",
    "graph": "",
    "history": "",
    "inject": "-f store/mesh.yaml --proxy-image meshd --ca-hash {ca_hash}",
    "operator list": "--state state",
    "password": "ann",
    "propose record": "",
    "proxy-config": "routes istio-ingressgateway",
    "quota": "",
    "schema": "",
    "tap": "--since 1m",
    "token list": "--state state",
    "top": "",
    "version": "",
}
"""They only show something."""

PROXY = "--admin 127.0.0.1:{port} --health off --stats off"
SIDECAR = f"--config mesh.yaml --upstream 127.0.0.1:{{app}} --inbound 127.0.0.1:0 --outbound 127.0.0.1:0 {PROXY}"
RUNNING = {
    "agent": "--control {api} --ca-hash {ca_hash} --token {token} --socket agent.sock --admin 127.0.0.1:{port}",
    "capture node": "",
    "capture wait": "--node-capture []",
    "control": "--store empty --state state --listen 127.0.0.1:0 --console 127.0.0.1:{port}",
    "demo": "--visits 0 --port 127.0.0.1:{port}",
    "gateway": f"--config mesh.yaml --port 8080=127.0.0.1:0 {PROXY}",
    "intercept": "shop -- sleep 600",
    "run": f"{SIDECAR} sleep 600",
    "sidecar": SIDECAR,
    "state mirror": "--state state --store kubernetes:///missing --state-secret meshd-system/state",
    "up": "--port 127.0.0.1:{port}",
}
"""They run a process until a signal stops it."""


def command_tree():
    """Each command and group by its name, such as ``token create``, and whether it is a group."""

    def walk(command, words):
        children = getattr(command, "commands", {})
        yield " ".join(words), bool(children)
        for name, child in children.items():
            yield from walk(child, (*words, name))

    return dict(walk(typer.main.get_command(build_application()), ()))
