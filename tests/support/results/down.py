"""The scenarios of `meshd down`."""

import os

from meshd.disk.locks import open_locked
from tests.support.results.processes import start_up


def stops_the_foreground(trial):
    up = start_up(trial)
    trial.judge("down", says="have stopped")
    assert up.process.poll() == 0


def runs_for_another_user(trial):
    trial.write("Procfile", "web: true\n")
    trial.stack.callback(os.close, open_locked(trial.home))
    trial.judge("down", says="same user")


SCENARIOS = {("down", "yes"): stops_the_foreground, ("down", "no"): runs_for_another_user}
