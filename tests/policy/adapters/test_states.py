"""The next step for the processes of a threaded adapter."""

from __future__ import annotations

import pytest

from meshd.policy.adapters.states import Facts, ProcessState, Reload, Service, Step, next_step

LOADING, SERVING, STOPPING, ENDED = ProcessState


@pytest.mark.parametrize(
    ("facts", "step"),
    [
        (Facts(Service.NO_CODE, Reload.SCHEDULED), Step.WAIT),
        (Facts(Service.NO_CODE, Reload.SCHEDULED, is_load_due=True), Step.LOAD),
        (Facts(Service.NO_CODE, Reload.LOADING, has_conflict=True), Step.FAIL_LOAD),
        (Facts(Service.NO_CODE, Reload.LOADING, has_conflict=True, had_other_process=True), Step.POSTPONE_LOAD),
        (Facts(Service.UP, Reload.LOADING, SERVING, LOADING), Step.WAIT),
        (Facts(Service.UP, Reload.LOADING, SERVING, SERVING), Step.ADOPT),
        (Facts(Service.UP, Reload.LOADING, SERVING, STOPPING), Step.FAIL_LOAD),
        (Facts(Service.UP, Reload.LOADING, SERVING, STOPPING, has_conflict=True), Step.PAUSE),
        (Facts(Service.UP, Reload.LOADING, STOPPING, LOADING), Step.FAIL_SERVICE),
        (Facts(Service.DOWN, Reload.IDLE), Step.WAIT),
        (Facts(Service.DOWN, Reload.IDLE, STOPPING, is_restart_due=True), Step.WAIT),
        (Facts(Service.DOWN, Reload.LOADING, ENDED, LOADING, is_restart_due=True), Step.RESTART),
        (Facts(Service.RESTARTING, Reload.IDLE, SERVING), Step.SERVE),
        (Facts(Service.RESTARTING, Reload.IDLE), Step.FAIL_SERVICE),
        (Facts(Service.PAUSED, Reload.STOPPING_OTHERS, has_processes=True), Step.WAIT),
        (Facts(Service.PAUSED, Reload.STOPPING_OTHERS), Step.LOAD),
        (Facts(Service.PAUSED, Reload.LOADING_ALONE, ENDED, SERVING, has_processes=True), Step.ADOPT),
        (Facts(Service.PAUSED, Reload.LOADING_ALONE, has_conflict=True), Step.FAIL_LOAD),
        (Facts(Service.PAUSED, Reload.IDLE), Step.RESTART),
        (Facts(Service.PAUSED, Reload.SCHEDULED, is_load_due=True), Step.RESTART),
        (Facts(Service.PAUSED, Reload.SCHEDULED, is_load_due=True, has_processes=True), Step.WAIT),
        (Facts(Service.RESUMING, Reload.SCHEDULED, LOADING, is_load_due=True), Step.WAIT),
        (Facts(Service.RESUMING, Reload.IDLE, SERVING), Step.SERVE),
        (Facts(Service.RESUMING, Reload.IDLE), Step.FAIL_SERVICE),
        (Facts(Service.NO_CODE, Reload.LOADING, had_other_process=True), Step.FAIL_LOAD),
        (Facts(Service.DOWN, Reload.LOADING, has_conflict=True, had_other_process=True), Step.FAIL_LOAD),
    ],
)
def test_next_step(facts, step):
    assert next_step(facts) is step
