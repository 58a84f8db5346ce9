"""The scenarios of the commands for the processes of `meshd up`."""

from tests.support.system.programs import running

BEGINS = "echo $((6 * 7)); sleep 600"


def start_up(trial, command=BEGINS):
    trial.write("Procfile", f"web: {command}\n")
    up = trial.enter(running(trial.home, "up", "--port", "127.0.0.1:0"))
    trial.stack.callback(lambda: up.process.poll() is None and up.stop())
    up.wait_for(r"\| 42")
    return up


def restarts(command, says):
    def scenario(trial):
        start_up(trial)
        trial.write("Procfile", f"web: {command}\n")
        trial.judge("restart", "web", says=says)

    return scenario


def up_stops_during_restart(trial):
    up = start_up(trial, f"trap 'sleep 2' INT; {BEGINS}")

    def stop():
        up.wait_for("restarting web")
        up.stop()

    trial.judge("restart", "web", says="`meshd up`", meanwhile=stop)


def runs(*arguments, says):
    def scenario(trial):
        start_up(trial)
        trial.judge(*arguments, says=says)

    return scenario


SCENARIOS = {
    ("restart", "yes"): restarts("sleep 600", says="web is restarted"),
    ("restart", "no"): restarts("exit 3", says="exit code 3"),
    ("restart", "unknown"): up_stops_during_restart,
    ("logs", "yes"): runs("logs", "web", says="42"),
    ("logs", "no"): runs("logs", "wep", says="did you mean web"),
    ("attach", "yes"): runs("attach", "web", says="42"),
    ("attach", "no"): runs("attach", "wep", says="did you mean web"),
}
