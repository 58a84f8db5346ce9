"""Commands that wait for the effect of a change: ``wait``, ``apply --wait`` and ``apply --guard``."""

import signal
from functools import partial

from tests.support.builders.resources import app_policy, ingress_policy
from tests.support.system.http import Load
from tests.support.system.programs import (
    FREE_PORTS,
    QUIET,
    answering,
    finished_forked,
    gateway_port,
    running_control,
    running_forked,
    until,
)

CLOSED = ingress_policy("AuthorizationPolicy", "closed", "action: DENY", "rules: [{}]")
HARMLESS = answering(8080, "good morning")


def start_site(trial):
    """Return the control plane, and a gateway that answers all requests."""
    control = trial.enter(running_control(trial.home))
    trial.run("apply", "-f", trial.write("site.yaml", answering(8080)))
    gateway = trial.enter(running_forked(trial.home, "gateway", "--port", "8080=127.0.0.1:0", *QUIET))
    gateway.wait_for("INFO ready")
    return control, gateway


def start_sidecar(trial):
    trial.enter(running_control(trial.home))
    sidecar = trial.enter(
        running_forked(trial.home, "sidecar", "--service", "shop", "--upstream", ":9", *FREE_PORTS, *QUIET)
    )
    sidecar.wait_for("INFO ready")
    return sidecar


def kill(trial, proxy):
    trial.run("wait")
    proxy.signal(signal.SIGKILL)
    until(lambda: "UNKNOWN" in finished_forked(trial.home, "proxy-status")[1])


def judge_wait(trial, text, *, says, is_flag):
    change = ("apply", "-f", trial.write("change.yaml", text))
    timeout = ("--timeout", "1") if trial.cell.startswith("4") else ()
    if is_flag:
        trial.judge(*change, "--wait", *timeout, says=says)
    else:
        trial.run(*change)
        trial.judge("wait", *timeout, says=says)


def killed_sidecar_does_not_count(trial, *, is_flag):
    kill(trial, start_sidecar(trial))
    judge_wait(trial, app_policy("AuthorizationPolicy", "shop"), says="no proxy is connected", is_flag=is_flag)


def list_is_missing(trial, *, is_flag):
    start_sidecar(trial)
    text = app_policy("AccessList", "shop", "action: DENY", "file: blocked.txt")
    judge_wait(trial, text, says="NOT_LOADED: AccessList default/shop: cannot load a list", is_flag=is_flag)


def gateway_may_still_run(trial, *, is_flag):
    kill(trial, start_site(trial)[1])
    judge_wait(trial, CLOSED, says="may still run without the change of .*closed.*meshd forget", is_flag=is_flag)
    assert "closed" in trial.run("get")


def send_requests(gateway):
    return Load(f"127.0.0.1:{gateway_port(gateway)}", pause=0.03)


def guard(trial, text, *, says):
    trial.judge("apply", "-f", trial.write("change.yaml", text), "--guard", "10s", says=says)


def calls_still_succeed(trial):
    with send_requests(start_site(trial)[1]) as load:
        load.wait_for(400)
        guard(trial, HARMLESS, says="the change stays: the failure rate has not risen")


def recorded_calls_would_fail(trial):
    with send_requests(start_site(trial)[1]) as load:
        load.wait_for(1)
    until(lambda: "would get 403" in trial.run("apply", "-f", trial.write("closed.yaml", CLOSED), "--dry-run"))
    guard(trial, CLOSED, says="rolled back: calls of the last hour would fail")
    assert "closed" not in trial.run("get")


def site_is_quiet(trial):
    start_site(trial)
    guard(trial, CLOSED, says="the change stays: too few calls")
    assert "closed" in trial.run("get")


WAITS = {"yes": killed_sidecar_does_not_count, "no": list_is_missing, "unknown": gateway_may_still_run}
SCENARIOS = {
    **{("wait", column): partial(scenario, is_flag=False) for column, scenario in WAITS.items()},
    **{("apply --wait", column): partial(scenario, is_flag=True) for column, scenario in WAITS.items()},
    ("apply --guard", "yes"): calls_still_succeed,
    ("apply --guard", "no"): recorded_calls_would_fail,
    ("apply --guard", "unknown"): site_is_quiet,
}
