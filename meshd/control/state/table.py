"""Declares each file of the state directory: its type, who shares it, its backup, and what it means if it is unreadable.

Replication, backups and ``meshd check`` follow this table. ``tests/control/state/test_table.py`` damages the file of
each row, and checks that its reader does what the row says. docs/reference/state.md has the same facts for users.
Read a file with ``files.py``.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from enum import Enum, auto
from fnmatch import fnmatchcase
from functools import partial
from typing import Final

import attrs

from meshd.certs.local.authority import LocalAuthority
from meshd.certs.spiffe.bundle import read_bundle
from meshd.certs.spiffe.federation import FederatedTrust
from meshd.certs.x509.ca_keys import CaMaterial, load_key
from meshd.control.api.operator.credentials import OperatorRecord
from meshd.control.api.proxy import nodes
from meshd.control.api.proxy.nodes import SavedAgent
from meshd.control.ca.bans import Ban
from meshd.control.ca.bundle import SavedSequence
from meshd.control.ca.federation import MAX_TRUST_FILE_SIZE
from meshd.control.ca.jwt import parse_key
from meshd.control.ca.last_keys import LastKey
from meshd.control.ca.signing.roots import OWN_ROOTS, RotationPlan, parse_certificates
from meshd.control.ca.signing.rotation import Report
from meshd.control.ca.tokens import Token, TokenUse
from meshd.control.discovery import parse_secret
from meshd.control.guards.watch import MAX_GUARD_SIZE, Guard
from meshd.control.health.notifications.state import NotificationState
from meshd.control.registry import proxies, silent
from meshd.control.registry.proxies import SavedNode
from meshd.control.registry.silent import SilentProxy
from meshd.control.sources import last_valid, registry_memory, tombstone_file
from meshd.control.sources.known_instances import KnownInstances
from meshd.control.sources.sidecars.claims import Claim
from meshd.control.sources.sidecars.history import SavedHistory
from meshd.control.sources.tombstones import KnownService
from meshd.control.staleness.stamps import SavedVersions
from meshd.control.state.files import parse_object
from meshd.control.store import history
from meshd.control.store.changes import AnnouncedChange, ConfigurationHistory
from meshd.control.store.directory import MAX_JOURNAL_SIZE
from meshd.disk import files
from meshd.features import FEATURES, load_part
from meshd.protocol.snapshot.codec import read_json
from meshd.units import MIB

Parse = Callable[[bytes], object]


class Sharing(Enum):
    """How a replica with an empty disk gets a file. All files of a directory have the same value."""

    SHARED = auto()
    """Every replica sees each change (``replicas/state.py``)."""
    COPIED = auto()
    """It begins with a recent copy (``replicas/checkpoint.py``), because no proxy or store has these facts."""
    COPIED_IN_KUBERNETES = auto()
    """The same, but only with the state in Secrets, where each new pod has an empty disk."""
    LOCAL = auto()


class InBackup(Enum):
    """What a backup does with a file. All files of a directory have the same value."""

    RESTORED = auto()
    NOT_RESTORED = auto()
    """It is in the archive, but is true only at the time of the backup."""
    LEFT_OUT = auto()
    """It describes a running process or its place, and not the mesh."""


class Unreadable(Enum):
    """What a control plane does about an unreadable file. A running one keeps what it has read before."""

    STOP = auto()
    """It does not start, because the file decides who is trusted."""
    WAIT = auto()
    """It starts and issues certificates, but publishes no configuration until it has read the file."""
    SKIP = auto()
    """The file stays, and only what needs it is refused or postponed."""
    SET_ASIDE = auto()
    """The file is renamed, and its content is learned again."""
    UNUSED = auto()
    """Only the name of the file counts, or its content is derived again without a loss."""


@attrs.frozen
class StateFile:
    """A file, or the files of one type in a directory."""

    pattern: str
    """The path in the state directory. Its last part may have wildcards."""
    parse: Parse | None
    """Checks the type of the content. None: any content is valid, or each line stands alone."""
    sharing: Sharing
    backup: InBackup
    unreadable: Unreadable
    loss: str = ""
    """What happens if an operator removes the file."""
    limit: int = attrs.field(default=files.MAX_FILE_SIZE, kw_only=True)
    protects: bool = attrs.field(default=False, kw_only=True)
    """Whether its loss would allow banned identities, or reject valid ones. It is written back to a restored store."""

    @property
    def name(self) -> str:
        """The file or directory at the top of the state directory."""
        return self.pattern.partition("/")[0]

    @property
    def is_required(self) -> bool:
        """Whether a control plane cannot serve proxies without the content."""
        return self.unreadable in (Unreadable.STOP, Unreadable.WAIT)


def _json(kind: type, *, lenient: bool = True) -> Parse:
    return partial(read_json, kind=kind, lenient=lenient)


def _rollout_record(data: bytes) -> object:
    """Without the feature, the files only stay in the state and in its backups."""
    return _json(load_part("rollouts", "record"))(data) if "rollouts" in FEATURES else parse_object(data)


def _ca_key(data: bytes) -> object:
    return load_key(data.decode("ascii", "replace"))


SHARED, COPIED, COPIED_IN_KUBERNETES, LOCAL = Sharing
RESTORED, NOT_RESTORED, LEFT_OUT = InBackup
STOP, WAIT, SKIP, SET_ASIDE, UNUSED = Unreadable

_NO_CA: Final = "the mesh needs a new CA, and all proxies must join again"
_NO_NEXT_CA: Final = "remove its directory too, and run `meshd ca rotate prepare` again"
_NO_ROOT: Final = "certificates of this root are refused"
_PAIRS: Final = _json(tuple[tuple[str, str], ...])

STATE_FILES: Final = (
    # Identities.
    StateFile("ca/root.pem", parse_certificates, SHARED, RESTORED, STOP, _NO_CA, protects=True),
    StateFile("ca/key.pem", _ca_key, SHARED, RESTORED, STOP, _NO_CA, protects=True),
    StateFile("ca/ca-crl.pem", None, SHARED, RESTORED, STOP, "revoked certificates are valid again", protects=True),
    StateFile("ca/*", None, SHARED, RESTORED, UNUSED, protects=True),
    StateFile("next-ca/root.pem", parse_certificates, SHARED, RESTORED, SKIP, _NO_NEXT_CA),
    StateFile("next-ca/key.pem", _ca_key, SHARED, RESTORED, SKIP, _NO_NEXT_CA),
    StateFile("next-ca/plan.json", _json(RotationPlan), SHARED, RESTORED, SKIP, _NO_NEXT_CA),
    StateFile(f"roots/{OWN_ROOTS}", parse_certificates, SHARED, RESTORED, STOP, _NO_ROOT, protects=True),
    StateFile("roots/*.[pP][eE][mM]", None, SHARED, RESTORED, STOP, _NO_ROOT, protects=True),
    StateFile("roots/*.vouched", parse_certificates, SHARED, RESTORED, SKIP,
              "proxies that know only an earlier root must join again", protects=True),
    StateFile("roots/*", None, SHARED, RESTORED, UNUSED, protects=True),
    StateFile("in-use/*", float, SHARED, RESTORED, SKIP,
              "an old root may be removed while its certificates are in use", protects=True),
    StateFile("control-planes/*.json", _json(Report), SHARED, LEFT_OUT, SKIP, "its control plane writes it again"),
    StateFile("jwt/*.pem", parse_key, SHARED, RESTORED, SKIP, "the tokens of this key are refused", protects=True),
    StateFile("jwt/*", None, SHARED, RESTORED, UNUSED, protects=True),
    StateFile(f"bans/{'[0-9a-f]' * 32}.json", _json(Ban), SHARED, RESTORED, STOP,
              "the ban ends, so repeat `meshd cert ban`; audit.log names all bans", protects=True),
    StateFile("bans/*", None, SHARED, RESTORED, UNUSED, protects=True),
    StateFile("tokens/*.json", _json(Token), SHARED, RESTORED, SKIP, "the join token is revoked"),
    StateFile("tokens/*.used", _json(TokenUse), SHARED, RESTORED, SKIP,
              "the join token works again, so use `meshd token revoke` instead", protects=True),
    # A restore must not bring back a key that has been replaced or forgotten.
    StateFile("last-keys/*.json", _json(LastKey), SHARED, NOT_RESTORED, SKIP,
              "its machine must join again if its present certificate expires"),
    StateFile("operators/*.json", _json(OperatorRecord, lenient=False), SHARED, RESTORED, SKIP,
              "the operator needs a new credential from `meshd operator add`"),
    StateFile("local-secret", parse_secret, LOCAL, RESTORED, STOP, "the next start creates a new secret"),
    StateFile("signing-root.pem", None, LOCAL, RESTORED, UNUSED),
    # With the intermediate certificate from Vault, a new pod starts while Vault does not respond.
    StateFile("upstream-ca.json", _json(CaMaterial), COPIED_IN_KUBERNETES, RESTORED, SET_ASIDE),
    StateFile("upstream-ca.json.renew", None, LOCAL, RESTORED, UNUSED),
    StateFile("previous-ca.json", _json(CaMaterial), COPIED_IN_KUBERNETES, RESTORED, STOP,
              "the new CA signs before all proxies trust its root"),
    StateFile("published-bundle.json", _json(SavedSequence), COPIED_IN_KUBERNETES, RESTORED, SET_ASIDE),
    StateFile("domains/trust.json", _json(FederatedTrust), COPIED, RESTORED, SET_ASIDE, limit=MAX_TRUST_FILE_SIZE),
    StateFile("domains/*.json", read_bundle, COPIED, RESTORED, SET_ASIDE),
    StateFile("domains/*.pem", None, COPIED, RESTORED, SKIP, "a new first root does not replace the saved bundle"),

    # Hosts of gateways.
    StateFile("acme/owners.json", _PAIRS, SHARED, RESTORED, WAIT, "another namespace may get the key of a host"),
    StateFile("acme/turn.json", parse_object, SHARED, RESTORED, UNUSED),
    StateFile("acme/hosts-*.json", parse_object, SHARED, RESTORED, UNUSED),
    StateFile("acme/*.json", parse_object, SHARED, RESTORED, SET_ASIDE),
    StateFile("local-ca/key.pem", LocalAuthority.parse, SHARED, RESTORED, SKIP,
              "clients must trust a new local CA", protects=True),
    StateFile("local-ca/root.pem", None, SHARED, RESTORED, UNUSED, protects=True),
    StateFile("sites/machine-*", _json(tuple[Claim, ...]), SHARED, RESTORED, WAIT,
              "another project may take the hosts of this Docker machine"),
    StateFile("sites/*", None, SHARED, RESTORED, UNUSED),

    # Services and proxies.
    StateFile("services.json", _json(tuple[KnownService, ...], lenient=False), COPIED, RESTORED, WAIT,
              "calls to stopped services may be sent in plaintext", limit=tombstone_file.MAX_FILE_SIZE),
    StateFile("service-clusters.json", _PAIRS, COPIED, RESTORED, WAIT,
              "deleted Kubernetes Services may need `meshd forget`", limit=tombstone_file.MAX_FILE_SIZE),
    StateFile("sidecars.json", _json(SavedHistory, lenient=False), COPIED, RESTORED, WAIT,
              "callers may bypass stopped sidecars", limit=tombstone_file.MAX_FILE_SIZE),
    StateFile("registries/*.json", _json(KnownInstances), COPIED, RESTORED, SET_ASIDE, limit=registry_memory.MAX_FILE_SIZE),
    # A backup may be restored into a new cluster.
    StateFile("cluster-ids/*.json", parse_object, COPIED, NOT_RESTORED, SKIP,
              "what a new cluster lacks counts as deleted", limit=64 * MIB),
    StateFile("clusters/*", parse_object, COPIED_IN_KUBERNETES, RESTORED, SET_ASIDE, limit=256 * MIB),
    StateFile("nodes.json", _json(tuple[SavedNode, ...], lenient=False), COPIED_IN_KUBERNETES, RESTORED, SET_ASIDE,
              limit=proxies.MAX_FILE_SIZE),
    StateFile("nodes.restored", None, COPIED_IN_KUBERNETES, RESTORED, UNUSED),
    # After a restore, `meshd check` would report the processes in these three as lost.
    StateFile("silent.json", _json(tuple[SilentProxy, ...]), COPIED, NOT_RESTORED, SET_ASIDE, limit=silent.MAX_FILE_SIZE),
    StateFile("agents.json", _json(tuple[SavedAgent, ...]), LOCAL, NOT_RESTORED, SET_ASIDE, limit=nodes.MAX_FILE_SIZE),
    StateFile("peers/*", None, LOCAL, NOT_RESTORED, UNUSED),

    # The configuration and its changes.
    StateFile("rollouts/*.json", _rollout_record, SHARED, RESTORED, WAIT,
              "a version that was rolled back gets requests again, so stop its instances first"),
    # A guard must not take back a change that an operator has restored.
    StateFile("guards/*.json", _json(Guard), LOCAL, NOT_RESTORED, SKIP,
              "its change stays active without a guard", limit=MAX_GUARD_SIZE),
    StateFile("last-good/*.json", json.loads, COPIED_IN_KUBERNETES, RESTORED, SKIP,
              "invalid resources lose their last valid versions", limit=last_valid.MAX_INDEX_SIZE),
    StateFile("store-versions.json", _json(SavedVersions), LOCAL, LEFT_OUT, SET_ASIDE),
    StateFile("history/index.json", _json(ConfigurationHistory), COPIED_IN_KUBERNETES, RESTORED, SKIP,
              "`meshd rollback` loses the earlier versions", limit=history.MAX_INDEX_SIZE),
    StateFile("history/told.json", _json(AnnouncedChange), COPIED_IN_KUBERNETES, RESTORED, SET_ASIDE,
              limit=history.MAX_INDEX_SIZE),
    StateFile("change.json", json.loads, LOCAL, LEFT_OUT, SKIP,
              "an interrupted change stays incomplete, so repeat it", limit=MAX_JOURNAL_SIZE),
    StateFile("etcd-configuration", None, LOCAL, RESTORED, SKIP, "an empty etcd counts as an empty configuration"),
    StateFile("store/etcd", None, SHARED, RESTORED, SKIP, "an empty etcd counts as an empty configuration", protects=True),

    # Records.
    StateFile("quotas.jsonl", None, COPIED_IN_KUBERNETES, RESTORED, SKIP, "the use of quotas begins at zero"),
    StateFile("calls.jsonl", None, COPIED_IN_KUBERNETES, RESTORED, SET_ASIDE),
    # After a restore, old notices would be sent again.
    StateFile("notifications/state.json", _json(NotificationState), SHARED, LEFT_OUT, SET_ASIDE),
    StateFile("audit.log", None, LOCAL, RESTORED, STOP, "the ban of a node misses its present certificates"),

    # The process and its place.
    StateFile("replica.json", parse_object, LOCAL, LEFT_OUT, STOP, "empty the directory too, to get the shared state again"),
    StateFile("state-versions.json", _json(SavedVersions), LOCAL, LEFT_OUT, SET_ASIDE),
    StateFile("store.json", None, LOCAL, LEFT_OUT, UNUSED),
    StateFile("handing/*", None, LOCAL, LEFT_OUT, UNUSED),
    StateFile("in-use.lock", None, LOCAL, LEFT_OUT, UNUSED),
    StateFile("replica.lock", None, LOCAL, LEFT_OUT, UNUSED),
    StateFile("mirror.json", parse_object, LOCAL, RESTORED, SKIP, "the mirror brings deleted bans and operators back",
              limit=64 * MIB),
    StateFile("replaced/*", None, LOCAL, RESTORED, UNUSED),
)  # fmt: skip
"""The first row that matches a path applies.

``parse_object`` stands for the types of modules that import this one, or that are loaded only on demand.
"""
KEPT_FILES: Final = tuple(each for each in STATE_FILES if each.unreadable in (STOP, WAIT, SKIP))
"""The rows whose unreadable files stay until an operator repairs them."""


def find_state_file(path: str) -> StateFile | None:
    """Return the row for a path in the state directory."""
    return next((each for each in STATE_FILES if fnmatchcase(path, each.pattern)), None)


def names_with(*values: Sharing | InBackup) -> tuple[str, ...]:
    """Return the files and directories at the top of the state directory that have one of these values."""
    names = (each.name for each in STATE_FILES if each.sharing in values or each.backup in values)
    return tuple(dict.fromkeys(names))
