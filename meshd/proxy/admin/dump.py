"""The JSON of admin pages that show the configuration, also with all services in packs. Pure.

The text is created in pieces while it is sent. So a sidecar needs little memory for it, and continues to serve requests.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any

import attrs

from meshd.masking import mask_data
from meshd.protocol.snapshot import packs
from meshd.protocol.snapshot.catalog import Catalog, catalog_of
from meshd.protocol.snapshot.codec import Codecs
from meshd.protocol.snapshot.root import Snapshot

Pieces = Iterable[bytes]


def dump_rows(name: str, rows: Iterable[object]) -> Iterator[bytes]:
    """An object with one list."""
    yield from _dump_object({}, {name: ((json.dumps(row).encode(),) for row in rows)})
    yield b"\n"


def dump_snapshot(snapshot: Snapshot) -> Any:
    """A snapshot as plain data, without secrets."""
    return mask_data(Codecs().of(Snapshot).write(snapshot))


def dump_with_services(snapshot: Snapshot) -> Iterator[bytes]:
    """The page ``/config_dump`` for a snapshot with packs. The values of the packs follow the others, in any order."""
    catalog = catalog_of(snapshot)

    def written(values: Iterable[object]) -> Iterator[Pieces]:
        return (_dump_value(catalog, each) for each in values)

    rest = attrs.evolve(snapshot, listeners=(), route_tables=(), clusters=(), endpoints=(), on_demand=())
    lists = {
        "listeners": written(chain(snapshot.listeners, catalog.every_listener())),
        "route_tables": chain(written(snapshot.route_tables), _dump_tables(catalog)),
        "clusters": written(chain(snapshot.clusters, catalog.every(packs.CLUSTER))),
        "endpoints": written(chain(snapshot.endpoints, catalog.every(packs.ENDPOINTS))),
    }
    yield b'{"version": %b, "snapshot": ' % json.dumps(snapshot.version).encode()
    yield from _dump_object(mask_data(catalog.codecs.of(Snapshot).write(rest)), lists)
    yield b"}\n"


def _dump_tables(catalog: Catalog) -> Iterator[Pieces]:
    hosts = catalog.texts_by_owner(packs.HOST)
    for table in catalog.every(packs.TABLE):
        packed_hosts = (catalog.decode(packs.HOST, b"", text) for text in hosts.pop(table.name, ()))
        all_hosts = (_dump_value(catalog, host) for host in chain(table.virtual_hosts, packed_hosts))
        yield _dump_object({"name": table.name}, {"virtual_hosts": all_hosts})


def _dump_value(catalog: Catalog, value: object) -> Pieces:
    return (json.dumps(mask_data(catalog.codecs.of(type(value)).write(value))).encode(),)


def _dump_object(members: Any, lists: dict[str, Iterator[Pieces]]) -> Iterator[bytes]:
    """An object with some plain members, and then lists with one value on each line."""
    start = json.dumps(members).encode()[:-1] + (b",\n" if members else b"")
    for name, values in lists.items():
        yield b'%b"%b": [' % (start, name.encode())
        for number, pieces in enumerate(values):
            yield b",\n" if number else b"\n"
            yield from pieces
        start = b"],\n"
    yield b"]}"
