"""Reports what Envoy rejects to ``meshd check``, until it is repaired."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping

import attrs

from meshd.app.envoy.rejections import MAX_REASON_LENGTH
from meshd.config.model.secrets import split_secret_name
from meshd.errors import ProblemKind, RuntimeProblem
from meshd.protocol.snapshot.matches import single_secrets

logger = logging.getLogger(__name__)


@attrs.define(eq=False)
class RejectionReports:
    """Created by ``EnvoyDataPlane``."""

    _report_problem: Callable[[RuntimeProblem], None]
    by_kind: dict[str, str] = attrs.field(factory=dict, init=False)
    """Envoy's reason for each kind of resources that holds up a change."""
    translation_problem: str = attrs.field(default="", init=False)
    _secrets: frozenset[RuntimeProblem] = attrs.field(default=frozenset(), init=False)

    @property
    def summary(self) -> str:
        """The first of ``by_kind``, or ""."""
        return next((f"Envoy rejects the {kind}: {reason}" for kind, reason in self.by_kind.items()), "")

    def record(self, kind: str, reason: str) -> None:
        """Take Envoy's answer for a kind of resources; "" if it accepts them."""
        before = self.by_kind.pop(kind, "")
        if reason:
            self.by_kind[kind] = reason
        if reason == before:
            return
        if reason:
            logger.error("Envoy rejects the new %s and keeps the old configuration: %s", kind, reason)
        self._report_problem(RuntimeProblem(ProblemKind.RESOURCE, "Envoy", reason, kind))

    def record_acceptance(self) -> None:
        """Envoy has accepted a whole change, which may have removed the last resource of a rejected kind."""
        for kind in [*self.by_kind]:
            self.record(kind, "")

    def record_translation(self, problem: str) -> None:
        """Take the reason why the newest snapshot has no translation, or ""."""
        if problem:
            problem = f"Envoy keeps its old configuration and certificate: {problem}"
            logger.error("%s", problem)
        self.translation_problem = problem
        self._report_problem(RuntimeProblem(ProblemKind.RESOURCE, "Envoy", problem, "translation"))

    def record_secrets(self, rejected: Mapping[str, str], invalid: Mapping[str, str], namespace: str) -> None:
        """Take all secrets that Envoy cannot use, by their names.

        Args:
            rejected: Envoy's log line for each one that it rejects.
            invalid: The problem of each one that has no translation.
            namespace: That of the proxy.
        """
        causes = {name: f"it is not valid: {problem}" for name, problem in invalid.items()}
        for name, line in rejected.items():
            causes[name] = f"Envoy rejects it: {line.partition(' rejected: ')[2][-MAX_REASON_LENGTH:]}"
        before = self._secrets
        self._secrets = frozenset(_secret_problem(name, cause, namespace) for name, cause in causes.items())
        for problem in before - self._secrets:
            self._report_problem(problem._replace(text=""))
        for problem in self._secrets - before:
            self._report_problem(problem)


def _secret_problem(name: str, cause: str, namespace: str) -> RuntimeProblem:
    # The name of roots also has their purpose.
    source = single_secrets(name.partition("|")[0])[0]
    parts = split_secret_name(source, namespace)
    resource = f"Secret {'/'.join(parts)}" if parts else f"secret {source}"
    text = f"its connections fail, or use its earlier content, because {cause}"
    return RuntimeProblem(ProblemKind.NOT_APPLIED, resource, text, part=name)
