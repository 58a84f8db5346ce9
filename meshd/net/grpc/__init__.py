"""gRPC clients and servers over meshd's own HTTP/2 library.

The proxy forwards gRPC calls without this package. It is for parts of meshd that use gRPC themselves.
``wire.py`` is pure, ``calls.py`` waits. Messages are bytes there. ``messages.py``
creates classes for messages with the ``protobuf`` library, which needs 40 ms and 7 MB, so it is loaded only when
necessary.
"""
