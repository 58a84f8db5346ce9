"""meshd: a service mesh in one Python program."""

from meshd.internals.compiled import install_finder

__version__ = "0.10.0"

install_finder()
