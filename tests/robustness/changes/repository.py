"""The operator's configuration, its random changes, and its files."""

from __future__ import annotations

import json
from itertools import count
from random import Random

import attrs

POLICY = """\
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: {name}
spec:
  action: DENY
  rules:
  - to:
    - operation:
        ports: ["8080"]
        paths:
"""
SETTINGS = "{{apiVersion: v1, kind: ConfigMap, metadata: {{name: istio, namespace: istio-system}}, data: {data}}}\n"
TYPOS = (("metadata:", "metdata:"), ("  name:", "  nme:"), ("kind:", "knd:"), ("  action:", "   action: ["))
TYPOS += (("istio.io", "isito.io"),)
FILES = ("a.yaml", "m.yaml", "z.yaml", "team/b.yaml", "team/y.yaml", "x/y/c.yaml")
FOREIGN_TEXTS = (
    "pod: {metadata: {name: NAME}}\n",
    "{apiVersion: argoproj.io/v1alpha1, kind: Rollout, metadata: {name: NAME}}\n",
    "{apiVersion: policy.linkerd.io/v1alpha1, kind: AuthorizationPolicy, metadata: {name: NAME}}\n",
)
CHANGES = ("add", "edit", "delete", "move", "rename", "root")


@attrs.frozen
class Policy:
    name: str
    paths: tuple[str, ...]
    file: str
    typo: tuple[str, str] = ("", "")

    @property
    def text(self) -> str:
        paths = "".join(f'        - "{path}"\n' for path in self.paths)
        return POLICY.format(name=self.name).replace(*self.typo) + paths


@attrs.frozen
class Commit:
    policies: tuple[Policy, ...] = ()
    roots: frozenset[str] = frozenset()

    @property
    def facts(self) -> set[str]:
        return {fact for policy in self.policies for fact in (policy.name, *policy.paths)}


class Repository:
    """``roots`` has the PEM text of each extra root by its name."""

    def __init__(self, rng: Random, roots: dict[str, str]) -> None:
        self._rng, self._roots, self._numbers = rng, roots, count()
        self.commits = [Commit(tuple(self._new_policy() for _ in range(4)), frozenset([min(roots)]))]

    def files(self, commit: Commit) -> dict[str, bytes]:
        documents: dict[str, list[str]] = {}
        for policy in commit.policies:
            documents.setdefault(policy.file, []).append(policy.text)
        mesh = json.dumps({"caCertificates": [{"pem": self._roots[name]} for name in sorted(commit.roots)]})
        documents["settings.yaml"] = [SETTINGS.format(data=json.dumps({"mesh": mesh}))]
        return {file: "---\n".join(texts).encode() for file, texts in sorted(documents.items())}

    def next_commit(self) -> Commit:
        """Make some changes, or return to an earlier commit."""
        commit = self.commits[-1]
        if self._rng.random() < 0.2:
            commit = self._rng.choice(self.commits[-3:])
        else:
            for change in self._rng.choices(CHANGES, k=self._rng.randint(1, 4)):
                commit = self._changed(commit, change)
        self.commits.append(commit)
        return commit

    def without_first_policy(self) -> Commit:
        commit = self.commits[-1]
        self.commits.append(attrs.evolve(commit, policies=(*commit.policies[1:], self._new_policy())))
        return self.commits[-1]

    def with_typo(self) -> Commit:
        """Return the last commit with one invalid policy, which may also move. The next commit repairs it."""
        policies = list(self.commits[-1].policies)
        policy = policies.pop(self._rng.randrange(len(policies)))
        file = self._rng.choice((policy.file, self._rng.choice(FILES)))
        invalid = attrs.evolve(policy, typo=self._rng.choice(TYPOS), file=file)
        return attrs.evolve(self.commits[-1], policies=(*policies, invalid))

    def _changed(self, commit: Commit, change: str) -> Commit:
        policies = list(commit.policies)
        index = self._rng.randrange(len(policies))
        policy = policies[index]
        match change:
            case "add":
                policies.insert(index, self._new_policy())
            case "edit":
                policies[index] = attrs.evolve(policy, paths=(self._new_path(), policy.paths[-1]))
            case "delete" if len(policies) > 2:
                del policies[index]
            case "move":
                policies[index] = attrs.evolve(policy, file=self._rng.choice(FILES))
            case "rename":
                policies[index] = attrs.evolve(self._new_policy(), paths=policy.paths)
            case "root":
                return attrs.evolve(commit, roots=commit.roots ^ {self._rng.choice(sorted(self._roots))})
        return attrs.evolve(commit, policies=tuple(policies))

    def _new_policy(self) -> Policy:
        paths = self._new_path(), self._new_path()
        return Policy(f"policy-{next(self._numbers)}", paths, self._rng.choice(FILES))

    def _new_path(self) -> str:
        return f"/denied-{next(self._numbers)}"
