"""Commands that change the configuration. Each runs as an operator on another machine."""

from tests.support.results.lost import Remote
from tests.support.system.programs import FREE_PORTS, QUIET, finished_forked, running_forked, until

SERVICE = """\
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: shop}
spec:
  hosts: [shop.default.svc.cluster.local]
  ports: [{number: 80, name: http, protocol: HTTP}]
  resolution: STATIC
  endpoints: [{address: 127.0.0.1}]
"""
PUBLISH = ("publish", "shop", "http://shop.test:8080", "--no-wait")
ADD_API = ("external", "add", "api.test", "--for", "worker", "--no-wait")
REMOVE_API = ("external", "remove", "api.test", "--no-wait")


def with_service(trial):
    remote = Remote(trial)
    remote.run("apply", "-f", trial.write("shop.yaml", SERVICE))
    return remote


def has_service(remote):
    return "shop" in remote.run("get", "ServiceEntry")


def has_site(remote):
    return "shop.test" in remote.run("publish")


def applies(trial):
    remote = Remote(trial)
    remote.judge("apply", "-f", trial.write("shop.yaml", SERVICE), says="created")
    assert has_service(remote)


def apply_is_rejected(trial):
    remote = Remote(trial, config=SERVICE)
    remote.judge("apply", "-f", trial.write("shop.yaml", SERVICE.replace("80", "81")), says="mesh.yaml")
    assert "81" not in remote.run("get", "ServiceEntry", "-o", "yaml").partition("spec")[2]


def apply_is_lost(trial):
    remote = Remote(trial)
    remote.judge_without_response("apply", "-f", trial.write("shop.yaml", SERVICE), hint="history")
    assert has_service(remote)


def editor(port):
    return {"VISUAL": f"sed -i 's/number: 80/number: {port}/'"}


def has_port(remote, port):
    return f"number: {port}" in remote.run("get", "ServiceEntry", "-o", "yaml")


def edits(trial):
    remote = with_service(trial)
    remote.judge("edit", "se", "shop", says="configured", variables=editor(81))
    assert has_port(remote, 81)


def nothing_to_edit(trial):
    trial.run(*Remote(trial).login)
    trial.judge("edit", "se", "shop", says="there is no", variables=editor(81))


def edit_is_lost(trial):
    remote = with_service(trial)
    variables = editor(81) | {"TMPDIR": str(trial.home)}
    remote.judge_without_response("edit", "se", "shop", hint="history", variables=variables)
    assert has_port(remote, 81)


def removes(*command):
    def scenario(trial):
        remote = with_service(trial)
        remote.judge(*command, says="deleted")
        assert not has_service(remote)

    return scenario


def removal_is_lost(*command):
    def scenario(trial):
        remote = with_service(trial)
        remote.judge_without_response(*command, hint="history")
        assert not has_service(remote)

    return scenario


def is_rejected(*command, says):
    return lambda trial: Remote(trial).judge(*command, says=says)


def publishes(trial):
    remote = with_service(trial)
    remote.judge(*PUBLISH, says="created")
    assert has_site(remote)


def is_not_sent(*command, says):
    def scenario(trial):
        trial.run(*Remote(trial).login)
        trial.judge(*command, says=says)

    return scenario


def publish_is_lost(trial):
    remote = with_service(trial)
    remote.judge_without_response(*PUBLISH, hint="history")
    assert has_site(remote)


def unpublishes(trial):
    remote = with_service(trial)
    remote.run(*PUBLISH)
    remote.judge("unpublish", "shop.test", says="deleted")
    assert not has_site(remote)


def unpublish_is_lost(trial):
    remote = with_service(trial)
    remote.run(*PUBLISH)
    remote.judge_without_response("unpublish", "shop.test", hint="history")


def has_api(remote):
    return "api.test" in remote.run("external", "list")


def adds_api(trial):
    remote = Remote(trial)
    remote.judge(*ADD_API, says="created")
    assert has_api(remote)


def api_is_lost(trial):
    remote = Remote(trial)
    remote.judge_without_response(*ADD_API, hint="history")
    assert has_api(remote)


def removes_api(trial):
    remote = Remote(trial)
    remote.run(*ADD_API)
    remote.judge(*REMOVE_API, says="deleted")
    assert not has_api(remote)


def api_removal_is_lost(trial):
    remote = Remote(trial)
    remote.run(*ADD_API)
    remote.judge_without_response(*REMOVE_API, hint="history")


def with_lost_store(trial):
    remote = Remote(trial, config=SERVICE)
    until(lambda: has_service(remote))
    (remote.home / "store").rename(remote.home / "unmounted")
    (remote.home / "store").mkdir()
    until(lambda: "accept-loss" in finished_forked(remote.home, "check")[1])
    return remote


def accepts_the_loss(trial):
    remote = with_lost_store(trial)
    remote.judge("accept-loss", "files", says="is accepted")
    until(lambda: not has_service(remote))


def acceptance_is_lost(trial):
    with_lost_store(trial).judge_without_response("accept-loss", "files", hint="check")


def with_stopped_service(trial):
    remote = Remote(trial)
    flags = ("--service", "hello", "--upstream", remote.relay.url.removeprefix("https://"), *FREE_PORTS, *QUIET)
    with running_forked(remote.home, "sidecar", *flags, "--drain-timeout", "0") as sidecar:
        sidecar.wait_for("INFO ready")
        sidecar.stop()
    until(lambda: "forget" in remote.run("proxy-status"))
    return remote


def forgets(trial):
    remote = with_stopped_service(trial)
    remote.judge("forget", "hello", says="is removed")
    assert "hello" not in remote.run("proxy-status")


def forget_is_lost(trial):
    with_stopped_service(trial).judge_without_response("forget", "hello", hint="proxy-status")


SCENARIOS = {
    ("apply", "yes"): applies,
    ("apply", "no"): apply_is_rejected,
    ("apply", "unknown"): apply_is_lost,
    ("edit", "yes"): edits,
    ("edit", "no"): nothing_to_edit,
    ("edit", "unknown"): edit_is_lost,
    ("delete", "yes"): removes("delete", "se", "shop"),
    ("delete", "no"): is_rejected("delete", "se", "shop", says="shop"),
    ("delete", "unknown"): removal_is_lost("delete", "se", "shop"),
    ("rollback", "yes"): removes("rollback"),
    ("rollback", "no"): is_rejected("rollback", "0123456789ab", says="0123456789ab"),
    ("rollback", "unknown"): removal_is_lost("rollback"),
    ("publish", "yes"): publishes,
    ("publish", "no"): is_not_sent(*PUBLISH, says="shop"),
    ("publish", "unknown"): publish_is_lost,
    ("unpublish", "yes"): unpublishes,
    ("unpublish", "no"): is_not_sent("unpublish", "shop.test", says="shop.test"),
    ("unpublish", "unknown"): unpublish_is_lost,
    ("external add", "yes"): adds_api,
    ("external add", "no"): is_not_sent("external", "add", "api.test", says="--for"),
    ("external add", "unknown"): api_is_lost,
    ("external remove", "yes"): removes_api,
    ("external remove", "no"): is_not_sent(*REMOVE_API, says="api.test"),
    ("external remove", "unknown"): api_removal_is_lost,
    ("accept-loss", "yes"): accepts_the_loss,
    ("accept-loss", "no"): is_rejected("accept-loss", "files", says="lost"),
    ("accept-loss", "unknown"): acceptance_is_lost,
    ("forget", "yes"): forgets,
    ("forget", "no"): is_rejected("forget", "hello", says="not a stopped service"),
    ("forget", "unknown"): forget_is_lost,
}
