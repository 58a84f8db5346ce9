"""The file of a backup: a tar archive with gzip. Pure.

=================  ===========================================================================
``backup.json``    the format, the origin, and the SHA-256 hash of each other file
``state/...``      a state directory, without encryption
``store/...``      the configuration, as a directory for ``--store``
``unapplied/...``  the files of the store whose content was not in force. A restore ignores them.
``settings/...``   the files of the systemd units, by their paths below ``/``
=================  ===========================================================================
"""

from __future__ import annotations

import gzip
import hashlib
import io
import json
import tarfile
import zlib
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final, cast

import attrs

from meshd.app.control.backup.location import Location, SavedLocation
from meshd.app.control.kubernetes.store import is_kubernetes
from meshd.certs.x509.ca_keys import load_key
from meshd.certs.x509.crypto import load_certificates, spki
from meshd.config.yaml.legacy import read_yaml_1_1
from meshd.config.yaml.writer import to_yaml
from meshd.control.ca.signing.roots import root_id
from meshd.control.state.names import SIGNING_ROOT
from meshd.errors import ConfigError, IdentityError
from meshd.protocol.snapshot.codec import cached_codec
from meshd.text import json_object
from meshd.units import MIB

FORMAT: Final = 2
"""That of a backup with ``missing`` parts, which earlier releases would restore as a complete one."""
COMPLETE_FORMAT: Final = 1
MANIFEST: Final = "backup.json"
GZIP_START: Final = b"\x1f\x8b"
MAX_BACKUP_SIZE: Final = 1024 * MIB
"""The size of all files before compression. They are in memory together."""
PARTS: Final = ("state", "store", "settings", "unapplied")
WHOLE_STORE: Final = "store"
"""The key in ``Backup.missing`` for resources in force that the backup does not have."""
YAML_1_1_RELEASES: Final = ("0.1.", "0.2.", "0.3.", "0.4.", "0.5.")

Files = Mapping[str, bytes]
"""Contents by relative path."""


@attrs.frozen
class Permissions:
    """The owner and the mode of a file or directory."""

    user: str
    group: str
    mode: int


@attrs.frozen
class Backup:
    """The content of a backup."""

    time: float
    release: str
    location: Location | None = None
    """None for a machine with only proxies."""
    state: Files = attrs.field(factory=dict, repr=False)
    store: Files = attrs.field(factory=dict, repr=False)
    settings: Files = attrs.field(factory=dict, repr=False)
    permissions: Mapping[str, Permissions] = attrs.field(factory=dict)
    """For the settings and their directories."""
    mesh: str = ""
    """The ID of a shared state. With the same ID, control planes write their later bans back if it was lost."""
    unapplied: Files = attrs.field(factory=dict, repr=False)
    """Files of the store as they were. ``store`` has what was in force in their place."""
    replaced: tuple[str, ...] = ()
    """The resources that come from the control plane's saved copy, each with the reason."""
    unreadable: Mapping[str, str] = attrs.field(factory=dict)
    """The files and directories of the store that could not be read, with the reasons."""
    missing: Mapping[str, str] = attrs.field(factory=dict)
    """What the mesh needs, and the backup has no usable form of: paths in the archive, with the reasons."""


@attrs.frozen
class _Manifest:
    """The codec leaves out defaults, so a field that the reader of any release needs has none."""

    format: int
    time: float
    release: str
    location: SavedLocation | None
    mesh: str
    permissions: Mapping[str, Permissions]
    sha256: Mapping[str, str]
    replaced: tuple[str, ...] = ()
    unreadable: Mapping[str, str] = attrs.field(factory=dict)
    missing: Mapping[str, str] = attrs.field(factory=dict)


def pack(backup: Backup) -> bytes:
    """The bytes of the file."""
    contents = {f"{part}/{name}": data for part in PARTS for name, data in sorted(getattr(backup, part).items())}
    location = backup.location.to_saved() if backup.location else None
    manifest = cached_codec(_Manifest).write(
        _Manifest(
            FORMAT if backup.missing else COMPLETE_FORMAT,
            backup.time,
            backup.release,
            location,
            backup.mesh,
            backup.permissions,
            _hashes(contents),
            backup.replaced,
            backup.unreadable,
            backup.missing,
        )
    )
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode="w:gz", compresslevel=6) as archive:
        for name, data in {MANIFEST: json.dumps(manifest, indent=1).encode(), **contents}.items():
            member = tarfile.TarInfo(name)
            member.size, member.mode, member.mtime = len(data), 0o600, int(backup.time)
            archive.addfile(member, io.BytesIO(data))
    return output.getvalue()


def unpack(data: bytes) -> Backup:
    """Read a file, and compare all of its contents with their hashes.

    Raises:
        ConfigError: it is damaged, or is not a backup.
    """
    contents = _read_members(data)
    if MANIFEST not in contents:
        raise ConfigError("this archive was not created by `meshd backup`: if you made it with tar, unpack it with tar")
    return _migrate_yaml(_parse(_read_manifest(contents.pop(MANIFEST)), contents))


def _migrate_yaml(backup: Backup) -> Backup:
    """Migration of data: meshd up to 0.5 wrote the objects of a cluster without quotes around ``Y`` or ``1e3``."""
    is_of_cluster = backup.location is not None and is_kubernetes(backup.location.store)
    if not is_of_cluster or not backup.release.startswith(YAML_1_1_RELEASES):
        return backup
    store = {name: to_yaml(read_yaml_1_1(text, name), ordered=True).encode() for name, text in backup.store.items()}
    return attrs.evolve(backup, store=store)


def _read_manifest(data: bytes) -> _Manifest:
    plain = json_object(data) or {}
    if isinstance(number := plain.get("format"), int) and number > FORMAT:
        raise ConfigError(
            f"meshd {plain.get('release')} wrote this backup in a newer format: restore it with that release"
        )
    try:
        return cast("_Manifest", cached_codec(_Manifest, lenient=True).read(plain, ""))
    except ConfigError as error:
        raise ConfigError(f"the backup is damaged: {MANIFEST} is not valid") from error


def _read_members(data: bytes) -> dict[str, bytes]:
    if not data.startswith(GZIP_START):
        raise ConfigError("the file is not a backup" if data else "the file is empty")
    contents, size = {}, 0
    try:
        with gzip.open(io.BytesIO(data)) as stream, tarfile.open(fileobj=stream, mode="r|") as archive:
            for member in archive:
                size += tarfile.BLOCKSIZE + member.size
                if size > 2 * MAX_BACKUP_SIZE:
                    raise ConfigError(f"the backup is larger than the limit of {MAX_BACKUP_SIZE // MIB} MiB")
                if member.isfile() and (content := archive.extractfile(member)) is not None:
                    contents[member.name] = content.read()
            # The checksum of gzip is at the end, and also covers the manifest.
            stream.read(MIB)
    except (tarfile.TarError, gzip.BadGzipFile, EOFError, zlib.error) as error:
        raise ConfigError(f"the backup is damaged or incomplete: {error}") from error
    return contents


def _parse(manifest: _Manifest, contents: Files) -> Backup:
    expected, found = manifest.sha256, _hashes(contents)
    for name in sorted(expected.keys() | found.keys()):
        if expected.get(name) != found.get(name):
            raise ConfigError(f"the backup is damaged: {name!r} was {'changed' if name in found else 'removed'}")
    for name in (*found, *manifest.permissions, *manifest.missing):
        if {"", ".", ".."} & {*name.split("/")}:
            raise ConfigError(f"the backup is damaged: {name!r} is not a relative path")
    state, store, settings, unapplied = (
        {name.removeprefix(f"{part}/"): data for name, data in contents.items() if name.startswith(f"{part}/")}
        for part in PARTS
    )
    location = manifest.location.to_location() if manifest.location else None
    return Backup(
        manifest.time,
        manifest.release,
        location,
        state,
        store,
        settings,
        manifest.permissions,
        manifest.mesh,
        unapplied,
        manifest.replaced,
        manifest.unreadable,
        manifest.missing,
    )


def _hashes(contents: Files) -> dict[str, str]:
    return {name: hashlib.sha256(data).hexdigest() for name, data in contents.items()}


def check_ca(backup: Backup) -> None:
    """Check that a control plane could sign with the CA of a backup. An external CA has no key there.

    Raises:
        ConfigError: it could not.
    """
    key, certificates = (backup.state.get(f"ca/{name}.pem", b"").decode("ascii", "replace") for name in ("key", "root"))
    if key or certificates:
        try:
            is_pair = spki(load_key(key)) in map(spki, load_certificates(certificates))
        except IdentityError as error:
            raise ConfigError(f"the CA is damaged: {error}") from error
        if not is_pair:
            raise ConfigError("the CA is damaged: ca/key.pem is not the key of ca/root.pem")


def is_within(name: str, paths: Iterable[str]) -> bool:
    """Whether a file is one of these paths, or below one. The path "." stands for all files."""
    return any(path in (name, ".") or name.startswith(f"{path}/") for path in paths)


def differences(wanted: Files, present: Files) -> dict[str, bytes | None]:
    """The changes that turn the present files into the wanted ones. None removes a file."""
    return {name: wanted.get(name) for name in sorted({*wanted, *present}) if wanted.get(name) != present.get(name)}


def root_ids(state: Files) -> frozenset[str]:
    """The roots that sign, or have signed valid certificates. Two states with a common one belong to one mesh."""
    found = {name.removeprefix("in-use/") for name in state if name.startswith("in-use/")}
    for name in (SIGNING_ROOT, "ca/root.pem"):
        with suppress(KeyError, IdentityError):
            found.add(root_id(state[name].decode("ascii", "replace")))
    return frozenset(found)


def lost_root(old: Files, new: Files) -> str:
    """The ID of the root of an old state, unless a new state has this CA or a successor from a rotation."""
    old_root, new_root = _signing_root(old), _signing_root(new)
    if not old_root:
        return min(root_ids(old), default="") if root_ids(old).isdisjoint(root_ids(new)) else ""
    # A common trusted root proves nothing: after --abandon-root, the state still has the root, but not its key.
    if new_root:
        cross_signed = new.get(f"roots/{root_id(new_root)}.vouched", b"").decode("ascii", "replace")
        with suppress(IdentityError):
            if root_id(new_root) == root_id(old_root):
                return ""
            if load_certificates(old_root)[0].subject in {each.issuer for each in load_certificates(cross_signed)}:
                return ""
    return root_id(old_root)


def _signing_root(state: Files) -> str:
    """The root whose key is in a state; "" if there is none."""
    root = state.get("ca/root.pem", b"").decode("ascii", "replace")
    try:
        root_id(root)
    except IdentityError:
        return ""
    return root
