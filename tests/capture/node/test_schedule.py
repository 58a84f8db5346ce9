"""The order in which a node serves processes and pods."""

from __future__ import annotations

from meshd.capture.node.schedule import Outcome, PodSchedule, ProcessSchedule


def test_new_processes_are_read_for_a_while_and_all_from_time_to_time():
    schedule = ProcessSchedule()
    assert schedule.due(["1", "7"], 100) == ["1", "7"]
    assert schedule.due(["1", "7", "8"], 104) == ["8"]
    assert schedule.due(["1", "8"], 105) == ["1", "8"]
    assert schedule.due(["1", "7", "8"], 108) == ["7"], "a number that is used again is a new process"


def test_a_process_with_rules_is_served_once():
    schedule = PodSchedule()
    schedule.add("web", "7")
    assert schedule.due(0) == [("web", "7")]
    schedule.finish("web", "7", Outcome.INSTALLED, 0)
    schedule.add("web", "7")
    assert schedule.due(1000) == []


def test_a_process_without_a_request_does_not_hide_the_sidecar():
    schedule = PodSchedule()
    schedule.add("web", "7")
    schedule.add("web", "8")
    schedule.finish("web", "7", Outcome.NO_REQUEST, 0)
    assert schedule.due(1) == [("web", "8")]


def test_a_pod_gains_nothing_from_new_processes():
    schedule, served = PodSchedule(), []
    for now in range(200):
        schedule.forget_others(set(), now)
        schedule.add("bad", str(now))
        for pod, process in schedule.due(now):
            schedule.finish(pod, process, Outcome.FAILED, now)
            served.append(now)
    assert served == [0, 1, 3, 7, 15, 31, 63, 123, 183]
    schedule.add("web", "7")
    assert [pod for pod, _ in schedule.due(1000)] == ["web", "bad"]
