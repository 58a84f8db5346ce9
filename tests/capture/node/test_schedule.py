"""The order in which a node serves processes and pods."""

from __future__ import annotations

from meshd.capture.node.schedule import Outcome, PodSchedule, ProcessSchedule


def test_new_processes_are_read_for_a_while_and_all_from_time_to_time():
    def due(processes, now):
        schedule.update(set(processes), now)
        return sorted(schedule.due(now))

    schedule = ProcessSchedule()
    assert due(["1", "7"], 100) == ["1", "7"]
    assert due(["1", "7", "8"], 104) == ["8"]
    assert schedule.due(104.5) == ["8"]
    assert due(["1", "8"], 105) == ["1", "8"]
    assert due(["1", "7", "8"], 108) == ["7"], "a number that is used again is a new process"


def test_processes_are_listed_only_after_a_start_and_for_a_full_scan():
    schedule = ProcessSchedule()
    schedule.due(100)
    ids = ["7", "7", "7", "8", "8", "8", "", "", "", "8", "8", "8"]
    lists = "".join("x" if schedule.needs_list(each, 101) else "-" for each in ids)
    assert lists == "xx-xx-xxxxx-"
    assert schedule.needs_list("8", 105)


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
