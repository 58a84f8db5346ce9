"""A Wasm plugin, assembled by hand, that adds its configuration to responses as the header ``x-plugin``."""

from __future__ import annotations

I32, CONST, CALL, DROP, LOAD, END = b"\x7f", b"\x41", b"\x10", b"\x1a", b"\x28\x02\x00", b"\x0b"
NAME = b"x-plugin"
POINTER, LENGTH, HEAP = 16, 20, 32
PLUGIN_CONFIGURATION, RESPONSE_HEADERS = 7, 2


def sized(data: bytes) -> bytes:
    size = len(data)
    return (bytes([size]) if size < 128 else bytes([size & 127 | 128, size >> 7])) + data


def vector(*entries: bytes) -> bytes:
    return bytes([len(entries)]) + b"".join(entries)


def constants(*numbers: int) -> bytes:
    return b"".join(CONST + bytes([each]) for each in numbers)


def plugin() -> bytes:
    signatures = ((5, 1), (0, 0), (1, 1), (2, 0), (2, 1), (3, 1))
    read = constants(PLUGIN_CONFIGURATION, 0) + b"\x20\x01" + constants(POINTER, LENGTH) + CALL + b"\0" + DROP
    value = constants(POINTER) + LOAD + constants(LENGTH) + LOAD
    add = constants(RESPONSE_HEADERS, 0, len(NAME)) + value + CALL + b"\1" + DROP
    functions = {
        b"proxy_abi_version_0_2_1": b"",
        b"malloc": constants(HEAP),
        b"proxy_on_context_create": b"",
        b"proxy_on_configure": read + constants(1),
        b"proxy_on_response_headers": add + constants(0),
    }
    imports = (b"proxy_get_buffer_bytes", b"proxy_add_header_map_value")
    sections = {
        1: vector(*(b"\x60" + sized(I32 * given) + sized(I32 * results) for given, results in signatures)),
        2: vector(*(sized(b"env") + sized(name) + b"\0\0" for name in imports)),
        3: vector(*(bytes([index]) for index in range(1, 6))),
        5: vector(b"\0\1"),
        7: vector(sized(b"memory") + b"\2\0", *(sized(name) + bytes([0, at]) for at, name in enumerate(functions, 2))),
        10: vector(*(sized(b"\0" + code + END) for code in functions.values())),
        11: vector(b"\0" + constants(0) + END + sized(NAME)),
    }
    return b"\0asm\1\0\0\0" + b"".join(bytes([number]) + sized(content) for number, content in sections.items())
