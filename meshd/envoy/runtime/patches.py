"""Keeps the state of a proxy's EnvoyFilters and WasmPlugins: their modules, and those that Envoy rejects.

Envoy keeps its old configuration if it rejects a new one, and the old one may lack a filter that protects. So the
configuration is sent again without one resource after the other, until Envoy accepts it. Each attempt refuses the
traffic that the missing resources protect. So a resource that has worked is left out only if the configuration is valid
without any patches.
"""

from __future__ import annotations

import hashlib
import logging
import re
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

import attrs
import trio

from meshd.children import restart_delay
from meshd.disk import files
from meshd.envoy.patches.extensions import Download, WasmModule, modules_of
from meshd.envoy.patches.resources import APPLY_TO, apply_patches
from meshd.envoy.resources import Key, Resources
from meshd.errors import ConfigError, MeshdError, ProblemKind, RuntimeProblem
from meshd.net.owners import Contained, Owner, run_owned
from meshd.protocol.snapshot.differences import Difference
from meshd.protocol.snapshot.envoy import EnvoyPatch, EnvoyPatches
from meshd.protocol.snapshot.root import Snapshot

logger = logging.getLogger(__name__)

FIRST_RETRY_DELAY: Final = 1.0
"""Seconds until a failed download is repeated; doubled each time."""
MAX_OMIT_ATTEMPTS: Final = 32
"""The most resources that are left out one by one. After that, all are left out."""
_RESPONSE_DETAILS: Final = re.compile(
    r"^.*? rejected: (?:Protobuf message .*?(?:: message |ARGUMENT: (?!invalid JSON)))?|, near \d+:\d+ \(offset \d+\)|\) has unknown fields$"
)
"""The parts of Envoy's message that describe the whole response. Without them, a short report has the field's name."""


@attrs.define(eq=False)
class EnvoyPatcher:
    """Applies the patches of a snapshot, and loads their Wasm modules while ``run`` runs."""

    folder: Path
    load: Callable[[WasmModule], Awaitable[bytes]]
    report_problem: Callable[[RuntimeProblem], None]
    differences: set[Difference] = attrs.field(factory=set, init=False)
    """Those of the last result of ``apply``."""
    holds_back: bool = attrs.field(default=False, init=False)
    """Whether that result must wait, because its new routes or policies may rely on a module that is still loading."""
    _released_versions: Mapping[Key, str] = attrs.field(factory=dict, init=False)
    """Those of the listeners and routes, without patches, in the last result that did not have to wait."""
    _modules: set[WasmModule] = attrs.field(factory=set, init=False)
    _downloads: dict[WasmModule, Download] = attrs.field(factory=dict, init=False)
    _changed: trio.Event = attrs.field(factory=trio.Event, init=False)
    # The patches in use, the names of the parts that they may need, and the reported problems.
    _patches: tuple[EnvoyPatch, ...] = attrs.field(default=(), init=False)
    _parts: tuple[object, ...] = attrs.field(default=(), init=False)
    _problems: Mapping[str, str] = attrs.field(factory=dict, init=False)
    _reported: Mapping[str, str] = attrs.field(factory=dict, init=False)
    _is_on_trial: bool = attrs.field(default=False, init=False)
    """Envoy tries rejected resources again, so their reports stay until it has answered."""
    # The search: the resources that are left out, those of the search before, the resources that changed last, and the
    # remaining attempts for one kind of Envoy's resources.
    _rejected: Mapping[str, str] = attrs.field(factory=dict, init=False)
    _rejected_before: Mapping[str, str] = attrs.field(factory=dict, init=False)
    _newest: set[str] = attrs.field(factory=set, init=False)
    _attempts: dict[str, list[Mapping[str, str]]] = attrs.field(factory=dict, init=False)

    @property
    def loading(self) -> bool:
        """Whether the first attempt to load a module has not ended."""
        return not self._modules <= self._downloads.keys()

    @property
    def patches(self) -> tuple[EnvoyPatch, ...]:
        """Those of the last ``apply``. They can be older than the snapshot's while a module loads."""
        return self._patches

    def apply(self, resources: Resources, snapshot: Snapshot) -> Resources:
        """The translation of a snapshot with its patches."""
        wanted = snapshot.envoy.patches if snapshot.envoy else ()
        patches = self._with_loaded_modules(wanted)
        self._decide_holding(resources, lacks_protection=any(each.protects for each in set(wanted) - set(patches)))
        parts = (snapshot.listeners, tuple(resources.clusters), tuple(resources.others))
        if (patches, parts) != (self._patches, self._parts):
            self._newest = {each.resource for each in set(patches) - set(self._patches)}
            self._rejected_before, self._rejected, self._attempts = self._rejected, {}, {}
            self._patches, self._parts = patches, parts
            self._is_on_trial = True
        self.differences = set()
        if not patches:
            self._report_problems({})
            return resources
        snapshot = attrs.evolve(snapshot, envoy=EnvoyPatches(patches))
        while True:
            try:
                patched = apply_patches(resources, snapshot, self.differences.add, self._downloads, self._rejected)
            except ConfigError as error:
                if not self.reject("", error.message):
                    raise
            else:
                self._report_problems(patched.problems)
                return patched.resources

    def _decide_holding(self, resources: Resources, *, lacks_protection: bool) -> None:
        versions = {key: each.version for key, each in resources.others.items() if key[0] != "endpoints"}
        self.holds_back = lacks_protection and versions != self._released_versions
        if not self.holds_back:
            self._released_versions = versions

    def _with_loaded_modules(self, patches: tuple[EnvoyPatch, ...]) -> tuple[EnvoyPatch, ...]:
        """A changed resource keeps its old patches during the first attempt to load its new module."""
        resources = {each.resource for each in self._patches}
        waiting = {each.resource for each in patches if not modules_of([each]) <= self._downloads.keys()} & resources
        result = [
            patch
            for resource in dict.fromkeys(each.resource for each in patches)
            for patch in (self._patches if resource in waiting else patches)
            if patch.resource == resource
        ]
        modules = modules_of((*patches, *result))
        if modules != self._modules:
            self._modules = modules
            self._changed.set()
        return tuple(result)

    def reject(self, kind: str, reason: str, *, only_suspects: bool = False) -> bool:
        """Envoy has rejected the last result of ``apply``. Returns whether the next one is another attempt.

        With ``only_suspects``, an attempt leaves out only resources that have changed or were rejected before.
        """
        if kind not in self._attempts:
            one_line = " ".join(reason.replace("\\'", "'").split())
            self._attempts = {kind: self._plan(kind, _RESPONSE_DETAILS.sub("", one_line))}
        if not self._attempts[kind]:
            return False
        suspects = self._newest.union(self._rejected_before, self._rejected)
        if only_suspects and not suspects.issuperset(self._attempts[kind][0]):
            return False
        self._rejected = self._attempts[kind].pop(0)
        return True

    def record_acceptance(self) -> None:
        """Envoy has accepted the last result of ``apply``."""
        self._is_on_trial = False
        # A later rejection has another cause.
        self._newest, self._attempts = set(), {}
        self._rejected_before = {}
        self._report_problems(self._problems)

    def start_again(self) -> None:
        """The cause of a rejection was not a patch, so the next ``apply`` tries all patches."""
        self._parts, self._rejected = (), {}

    def _plan(self, kind: str, detail: str) -> list[Mapping[str, str]]:
        def without(resources: Iterable[str]) -> Mapping[str, str]:
            return dict.fromkeys(resources, f"Envoy rejects the configuration with it: {detail}") | dict(self._rejected)

        all_resources = [*dict.fromkeys(each.resource for each in self._patches)]
        of_kind = {each.resource for each in self._patches if each.apply_to in APPLY_TO.get(kind, (each.apply_to,))}
        candidates = sorted(
            of_kind - self._problems.keys() or of_kind, key=lambda each: (each not in self._newest, each)
        )
        before = {
            each: reason for each, reason in self._rejected_before.items() if each in set(all_resources) - self._newest
        }
        singles = [without([each]) for each in candidates[:MAX_OMIT_ATTEMPTS]]
        both = [{**each, **before} for each in (without(()), *singles)] if before else singles
        attempts = [*both, without(of_kind), without(all_resources if of_kind else ())]
        return [each for index, each in enumerate(attempts) if each != self._rejected and each not in attempts[:index]]

    def _report_problems(self, problems: Mapping[str, str]) -> None:
        self._problems, before = problems, self._reported
        self._reported = {**before, **problems} if self._is_on_trial else problems
        protecting = {each.resource for each in self._patches if each.protects}
        for resource in sorted(self._reported.keys() | before.keys()):
            problem = self._reported.get(resource, "")
            if problem == before.get(resource, ""):
                continue
            if problem:
                effect = "the traffic that it selects is refused" if resource in protecting else "it has no effect"
                problem = f"{effect}, because {problem}"
                logger.warning("%s: %s", resource, problem)
            self.report_problem(RuntimeProblem(ProblemKind.NOT_APPLIED, resource, problem, "patches"))

    async def run(self, on_loaded: Callable[[], None]) -> None:
        """Load the modules until cancelled. ``on_loaded`` is called when ``apply`` has a new result."""
        failures = 0
        while True:
            self._changed = trio.Event()
            self._remove_unused()
            missing = [each for each in self._modules if not self._downloads.get(each, Download()).path]
            # A download handles its own errors.
            async with trio.open_nursery() as download_nursery:
                for module in missing:
                    download_nursery.start_soon(
                        run_owned, Contained(Owner.RESOURCE, "a Wasm module"), self._download, module, on_loaded
                    )
            failures = failures + 1 if missing else 0
            with trio.move_on_after(restart_delay(failures, FIRST_RETRY_DELAY) if failures else float("inf")):
                await self._changed.wait()

    async def _download(self, module: WasmModule, on_loaded: Callable[[], None]) -> None:
        try:
            code = await self.load(module)
            path = self.folder / f"{hashlib.sha256(code).hexdigest()}.wasm"
            await trio.to_thread.run_sync(files.write, path, code)
            download = Download(str(path))
        except (MeshdError, OSError) as error:
            download = Download(problem=str(error))
        if self._downloads.get(module) != download:
            # The search for rejected resources starts again.
            self._downloads[module], self._parts = download, ()
            on_loaded()

    def _remove_unused(self) -> None:
        unused = [self._downloads.pop(each) for each in self._downloads.keys() - self._modules]
        for each in unused:
            if each.path and each not in self._downloads.values():
                with suppress(OSError):
                    files.remove(Path(each.path))
