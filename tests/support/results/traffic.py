"""Commands that compare files with the mesh, or evaluate recorded calls."""

import time

import attrs

from meshd.protocol.messages.proxy import write
from meshd.telemetry.calls.history import HOUR, SavedCalls
from tests.support.builders.traffic import GET, SERVICES, policy
from tests.support.results.lost import Remote
from tests.support.system.browser import chromium
from tests.support.system.programs import finished_forked, running_control, until

HARMLESS = policy("[{to: [{operation: {methods: [GET]}}]}]")
DENYING = policy("[{to: [{operation: {methods: [PUT]}}]}]")
NEEDS_HEADER = policy('[{when: [{key: "request.headers[x-tenant]", values: [acme, beta]}]}]')
MISSING_HEADER = "depends on the header x-tenant, which the record does not have"
PROPOSALS = "propose policies, propose sidecars, propose timeouts, propose outlier-detection"


def write_record(home, *, dropped=0):
    # The calls are recent for as long as a scenario runs.
    now = time.time() + 600
    calls = SavedCalls(GET, now - 900, now, (int(now // HOUR), 100))
    (home / "state").mkdir(mode=0o700, parents=True)
    (home / "state/calls.jsonl").write_bytes(write(attrs.evolve(calls, left_out=dropped, left_out_until=now)))


def with_calls(trial, *, dropped=0):
    write_record(trial.home, dropped=dropped)
    control = trial.enter(running_control(trial.home, config=SERVICES))
    # It serves before it has read the store, and refuses to evaluate calls until then.
    until(lambda: "has not been read yet" not in finished_forked(trial.home, "propose", "timeouts")[1])
    return control


def compares(text, says):
    def scenario(trial):
        with_calls(trial)
        trial.run("apply", "-f", trial.write("old.yaml", NEEDS_HEADER), "--force")
        trial.judge("diff", "-f", trial.write("new.yaml", text), says=says)

    return scenario


def replays(command, text, says, *, is_applied=False):
    def scenario(trial):
        with_calls(trial)
        trial.judge(command, "-f", trial.write("new.yaml", text), "--traffic", "1h", says=says)
        assert ("reviews" in trial.run("get", "AuthorizationPolicy")) == is_applied

    return scenario


def proposes(subject, says, *, dropped=0):
    def scenario(trial):
        with_calls(trial, dropped=dropped)
        trial.judge("propose", subject, says=says)

    return scenario


def in_dry_run(text):
    annotations = f"{{istio.io/dry-run: 'true', meshd.dev/proposed: '{int(time.time()) - 60}'}}"
    return text.replace("{name: reviews}", f"{{name: reviews, annotations: {annotations}}}")


def reports_status(text, says):
    def scenario(trial):
        with_calls(trial)
        trial.run("apply", "-f", trial.write("new.yaml", in_dry_run(text)))
        trial.judge("propose", "status", says=says)

    return scenario


def with_dry_run(trial):
    remote = Remote(trial, config=SERVICES)
    remote.run("apply", "-f", trial.write("new.yaml", in_dry_run(HARMLESS)))
    return remote


def enforces(trial):
    remote = with_dry_run(trial)
    remote.judge("propose", "enforce", says="configured")
    assert "dry-run" not in remote.run("get", "AuthorizationPolicy", "-o", "yaml")


def nothing_to_enforce(trial):
    with_calls(trial)
    trial.judge("propose", "enforce", says="no proposed policies")


def enforcement_is_lost(trial):
    with_dry_run(trial).judge_without_response("propose", "enforce", hint="history")


def previews(text, look):
    def scenario(trial):
        console = with_calls(trial).wait_for(r"console=(http://\S+)")[1]
        page = trial.enter(chromium("--no-proxy-server")).new_page()
        page.goto(f"{console.rstrip('/')}/#/preview")
        page.get_by_label("New or changed resources").fill(text)
        page.get_by_role("button", name="Preview").click()
        shown = page.locator(f".finding.{look}").inner_text()
        trial.shows(shown)
        assert ("No successful request would fail" in page.inner_text("main")) == (look == "good")
        assert (MISSING_HEADER in shown) == (look == "uncertain")

    return scenario


SCENARIOS = {
    ("diff", "yes"): compares(NEEDS_HEADER, ""),
    ("diff", "no"): compares(HARMLESS, "methods"),
    ("diff", "unknown"): compares(NEEDS_HEADER.replace("acme, beta", "(hidden-value)"), "not compared"),
    ("diff --traffic", "yes"): replays("diff", HARMLESS, "Nothing changes"),
    ("diff --traffic", "no"): replays("diff", DENYING, "100 would get 403"),
    ("diff --traffic", "unknown"): replays("diff", NEEDS_HEADER, MISSING_HEADER),
    ("apply --traffic", "yes"): replays("apply", HARMLESS, "created", is_applied=True),
    ("apply --traffic", "no"): replays("apply", DENYING, "nothing is applied"),
    ("apply --traffic", "unknown"): replays("apply", NEEDS_HEADER, f"nothing is applied.*{MISSING_HEADER}"),
    (PROPOSALS, "yes"): proposes("policies", "kind: AuthorizationPolicy"),
    (PROPOSALS, "no"): proposes("timeouts", "no timeout to propose"),
    (PROPOSALS, "unknown"): proposes("policies", "the record was full", dropped=1),
    ("propose status", "yes"): reports_status(HARMLESS, "meshd propose enforce"),
    ("propose status", "no"): reports_status(DENYING, "would get 403"),
    ("propose status", "unknown"): reports_status(NEEDS_HEADER, MISSING_HEADER),
    ("propose enforce", "yes"): enforces,
    ("propose enforce", "no"): nothing_to_enforce,
    ("propose enforce", "unknown"): enforcement_is_lost,
    ("Preview", "yes"): previews(HARMLESS, "good"),
    ("Preview", "no"): previews(DENYING, "bad"),
    ("Preview", "unknown"): previews(NEEDS_HEADER, "uncertain"),
}
