"""Whole deployments on virtual time. The engine fails a test that stops the last container of a serving version."""

import itertools

import pytest
import trio

from meshd.app.process.runtime import expected_error
from meshd.errors import MeshdError
from meshd.features.docker.capture.containers import COMPOSE_DEPENDENCIES, COMPOSE_PROJECT, INJECT
from meshd.features.docker.capture.project import COMPOSE_DIRECTORY
from meshd.features.rollouts.deploy.project import FILE_LABELS
from meshd.features.rollouts.deploy.release import Options
from meshd.features.rollouts.deploy.stack import deploy
from tests.support.fakes.deployments import LABELS, Engine, FakeDocker, inspected, service


async def release(engine, tag=None, *, consents=False, **options):
    """Return the exit code and the last message."""
    if tag:
        engine.service = service(image=tag)
    options = Options(**{"services": ("web",), "timeout": 20, "drain_timeout": 30, "probe_rate": 10} | options)
    results = {}
    try:
        await deploy(options, FakeDocker(engine=engine), lambda _: consents, engine.now, results.__setitem__)
        return 0, results["web"]
    except* MeshdError as group:
        error = expected_error(group)
    return getattr(error, "exit_code", 1), str(error)


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize("count", [0, 1, 2])
async def test_a_good_version_replaces_all_containers(autojump_clock, count):
    engine = Engine(count)
    assert (await release(engine, "v2"))[0] == 0
    assert engine.tags == ["v2"] * max(count, 1)
    assert not engine.is_locked


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("tag", "reason"),
    [("bad", "its requests failed"), ("crash", "exited with code 3"), ("quiet", "--probe"), ("missing", "has failed")],
)
async def test_the_old_version_stays_after_a_failure(autojump_clock, tag, reason, capsys):
    engine = Engine()
    code, message = await release(engine, tag)
    assert (code, engine.tags) == (1, ["v1"])
    assert reason in message
    assert [reason in each for each in engine.failures] == [True] * (tag in {"crash", "quiet"})
    assert f"still names the new version ({tag})" in message
    assert ("  the last line?\n" in capsys.readouterr().err) == (tag != "missing")


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize("knows_deploy", [True, False])
async def test_a_failed_tag_gets_a_new_release_and_a_return_gets_none(autojump_clock, knows_deploy):
    engine, tags = Engine(), ["bad", "bad", "v2", "v1"]
    engine.knows_deploy = knows_deploy
    assert [(await release(engine, each))[0] for each in tags] == [1, 1, 0, 0]
    assert (engine.releases, engine.tags) == (tags[:-1] if knows_deploy else tags, ["v1"])


async def test_a_quiet_version_goes_on_without_an_explicit_timeout(autojump_clock):
    engine = Engine()
    assert ((await release(engine, "quiet", timeout=0))[0], engine.tags) == (0, ["quiet"])
    assert engine.row.cause == "no_requests"


async def test_a_return_whose_container_exits_is_taken_back(autojump_clock):
    def crash():
        if engine.row.stable == "v0":
            engine.containers[-1]["State"]["Status"] = "exited"

    engine = Engine(3)
    engine.service = service(image="v0", scale=2)
    engine.formerly_stable.add("v0")
    engine.after_command = crash
    assert ((await release(engine))[0], engine.tags) == (1, ["v1"] * 3)
    assert engine.wanted == [("v0", 2), ("v1", 3)]


@pytest.mark.parametrize("flags", [(), ("--build",)])
async def test_an_unchanged_service_keeps_its_containers(autojump_clock, flags):
    engine = Engine()
    before = engine.replicas
    assert "nothing has changed" in (await release(engine, "v1", image_flags=flags))[1]
    assert engine.replicas == before


@pytest.mark.slow
@pytest.mark.parametrize(("tag", "code", "winner"), [("v2", 0, "v2"), ("bad", 1, "v1")])
async def test_the_same_command_finishes_the_job_after_each_change(autojump_clock, tag, code, winner):
    for limit in itertools.count(1):
        engine = Engine(2)
        with trio.CancelScope() as scope:

            def interrupt(engine=engine, scope=scope, limit=limit):
                if sum(not {"up", "stop", "rm"}.isdisjoint(each) for each in engine.commands) == limit:
                    scope.cancel()

            engine.after_command = interrupt
            await release(engine, tag)
        if not scope.cancel_called:
            break
        assert ((await release(engine))[0], engine.tags) == (code, [winner] * 2)
    assert limit > 6


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(("tag", "code", "winner"), [("v1", 0, "v1"), ("v2", 0, "v2"), ("crash", 1, "v1")])
@pytest.mark.parametrize("state", ["running", "exited"])
async def test_another_tag_ends_an_interrupted_release(autojump_clock, tag, code, winner, state):
    engine = Engine()
    with trio.move_on_after(3):
        await release(engine, "quiet")
    for each in engine.containers:
        each["State"]["Status"] = state
    assert ((await release(engine, tag))[0], engine.tags) == (code, [winner])


@pytest.mark.parametrize(("tag", "code", "winner"), [("v2", 0, "v2"), ("bad", 1, "v1")])
async def test_two_runs_release_a_version_once(autojump_clock, tag, code, winner):
    async def run():
        assert (await release(engine, tag))[0] == code

    engine = Engine()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run)
        nursery.start_soon(run)
    assert (engine.releases, engine.tags) == ([tag], [winner])


@pytest.mark.parametrize("lost", ["is_locked", "is_reachable"])
async def test_nothing_is_removed_without_the_lock_or_the_control_plane(autojump_clock, lost, nursery):
    async def lose():
        await trio.sleep(3)
        setattr(engine, lost, False)

    engine = Engine()
    nursery.start_soon(lose)
    assert ((await release(engine, "quiet"))[0], engine.tags) == (4, ["v1", "quiet"])


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        ({"service": service(container_name="web")}, "container_name"),
        ({"service": service(labels={})}, "not in the mesh"),
        ({"service": service(scale=0)}, "no container"),
        ({"service": service(labels={INJECT: "true"}), "has_rollout": False}, "meshd.dev/rollout"),
        ({"dry_run": " DRY-RUN MODE -  Network shop_default  Removing"}, "the network shop_default"),
    ],
)
async def test_a_refusal_changes_nothing(autojump_clock, changes, text):
    engine = Engine()
    vars(engine).update(changes)
    code, message = await release(engine)
    assert (code, engine.tags) == (65, ["v1"])
    assert text in message


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(("name", "flag"), [("shop_data", "share_volumes"), ("a" * 64, "renew_anon_volumes")])
@pytest.mark.parametrize("is_asked", [True, False])
async def test_volumes_need_consent_and_stay(autojump_clock, name, flag, is_asked):
    engine = Engine(Mounts=[{"Type": "volume", "Name": name, "Destination": "/old", "RW": True}])
    engine.service = service(volumes=[{"type": "volume", "source": "data", "target": "/data"}])
    code, message = await release(engine)
    assert (code, engine.tags) == (65, ["v1"])
    assert flag.replace("_", "-") in message
    assert (await release(engine, **{"consents" if is_asked else flag: True}))[0] == 0
    assert [each for each in engine.commands if each[0] in {"rm", "volume"}] == [["rm", "shop-web-1@1"]]


async def test_dependencies_keep_their_containers_and_only_stopped_ones_are_updated(autojump_clock):
    engine = Engine()
    engine.service.config["services"].update(api={}, migrate={})
    engine.containers += [inspected("shop-api-1", "a"), inspected("shop-api-2", "a")]
    engine.containers += [inspected("shop-migrate-1", "m", state="exited")]
    await release(engine, compose_flags=("--file=x",))
    commands = [each for each in engine.commands if "up" in each]
    assert [each for each in commands if "--scale=api=2" not in each] == [
        ["compose", "--file=x", "up", "--no-start", "--no-deps", "migrate"]
    ]


async def test_a_failed_migration_shows_its_log_and_can_be_skipped(autojump_clock, capsys):
    engine = Engine()
    jobs = {name: {"condition": "service_completed_successfully"} for name in ("migrate", "seed")}
    engine.service = service(depends_on=jobs)
    engine.service.config["services"].update(migrate={}, seed={})
    engine.containers.append(inspected("shop-migrate-1", "crash", state="exited"))
    # This one has failed earlier, and Compose does not reach it.
    engine.containers.append(inspected("shop-seed-1", "seed", state="exited", created=0))
    code, message = await release(engine)
    assert (code, engine.tags) == (1, ["v1"])
    assert "shop-migrate-1 has exited with code 3" in message
    assert "the last log lines of shop-migrate-1:\n  the last line" in capsys.readouterr().err
    assert ((await release(engine, no_deps=True))[0], engine.tags) == (0, ["v2"])


async def test_other_services_with_the_old_image_are_named(autojump_clock, capsys):
    engine = Engine()
    engine.service = service(build={"context": "."})
    others = {
        "worker": ("v0", {"image": "v2"}),
        "pinned": ("v1", {"image": "v1", "labels": LABELS}),
        "built": ("b1", {"build": {"context": "."}}),
        "current": ("v2", {"image": "v2"}),
        "db": ("db", {"image": "db"}),
    }
    for name, (image, settings) in others.items():
        engine.service.config["services"][name] = settings
        engine.containers.append(inspected(f"shop-{name}-1", image))
    await release(engine)
    assert [line.split("`")[1] for line in capsys.readouterr().err.splitlines() if "old image" in line] == [
        "docker compose up --detach --no-deps worker",
        "meshd rollout deploy pinned",
        "docker compose up --detach --no-deps --build built",
    ]


async def test_the_order_of_a_removal(autojump_clock, capsys):
    engine = Engine()
    engine.service = service(pre_stop=[{"command": ["echo", "$$HOME"]}])
    for name, labels, restart in (("a", LABELS, "true"), ("b", LABELS, "false"), ("c", {}, "false")):
        dependency = {COMPOSE_DEPENDENCIES: f"web:service_started:{restart}"}
        engine.containers.append(inspected(f"shop-{name}-1", "app", labels=labels | dependency))
    await release(engine)
    changes = [
        f"{each[0]} {each[-1]}" for each in engine.commands if each[0] in {"run", "exec", "stop", "rm", "restart"}
    ]
    assert changes == ["run 30", "exec $HOME", "stop shop-web-1@1", "rm shop-web-1@1", "restart shop-a-1@1"]
    (warning,) = (each for each in capsys.readouterr().err.splitlines() if "warning" in each)
    assert "shop-c-1" in warning


async def test_the_old_version_stays_if_the_new_one_exits_during_the_drain(autojump_clock):
    def crash():
        if "drain" in engine.commands[-1]:
            engine.containers[-1]["State"]["Status"] = "exited"

    engine = Engine()
    engine.after_command = crash
    assert ((await release(engine))[0], engine.tags) == (1, ["v1"])


@pytest.mark.parametrize(
    ("labels", "expected"), [(LABELS, ["rm"]), ({INJECT: "true"}, ["reload", "reload", "rm", "reload"])]
)
async def test_nginx_is_reloaded_unless_the_service_had_a_stable_address(autojump_clock, labels, expected):
    engine = Engine(labels=labels)
    engine.containers.append(inspected("shop-front-1", "nginx"))
    await release(engine)
    assert [word for each in engine.commands for word in each if word in {"reload", "rm"}] == expected


@pytest.mark.parametrize(("flag", "label"), FILE_LABELS.items())
async def test_a_forgotten_file_is_refused(autojump_clock, flag, label):
    engine = Engine(labels=LABELS | {label: __file__})
    assert ((await release(engine))[0], engine.tags) == (65, ["v1"])
    assert (await release(engine, compose_flags=(f"{flag}=other",)))[0] == 0


async def test_an_unchanged_service_is_not_refused(autojump_clock):
    engine = Engine()
    engine.service = service(image="v1", volumes_from=["db"])
    assert (await release(engine))[0] == 0


@pytest.mark.parametrize(
    ("directory", "flags", "is_refused"),
    [
        (".", (), True),
        ("site", ("--file=site/a.yaml", "--file=b.yaml"), True),
        ("site", ("--file=a.yaml", "--project-directory=site"), True),
        ("site", (), False),
        (".", ("--project-name=shop",), False),
    ],
)
async def test_a_forgotten_project_name_is_refused(autojump_clock, tmp_path, monkeypatch, directory, flags, is_refused):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("COMPOSE_PROJECT_NAME", raising=False)
    engine = Engine(0)
    labels = {COMPOSE_PROJECT: "prod", COMPOSE_DIRECTORY: str(tmp_path / directory)}
    engine.other_projects.append(inspected("prod-web-1", "v1", labels=labels))
    code, message = await release(engine, compose_flags=flags)
    assert (code, engine.tags) == ((65, []) if is_refused else (0, ["v2"]))
    assert ("-p prod" in message) == is_refused
