"""``python wrong_order.py -m meshd …`` runs a proxy whose Envoy gets each route table before the filters that it selects."""

import runpy
import sys

import trio

from meshd.envoy.resources import FILTERS
from meshd.envoy.runtime.process import EnvoyManager
from meshd.envoy.runtime.xds import XdsServer

DELAY = 0.1


def main():
    send_filters, next_version = EnvoyManager._send_filters, XdsServer.next_version

    async def send_without_waiting(*arguments):
        with trio.move_on_after(0):
            await send_filters(*arguments)
        return True

    async def delay_filters(xds, key, version):
        resource = await next_version(xds, key, version)
        if key[0] == FILTERS:
            await trio.sleep(DELAY)
        return resource

    EnvoyManager._send_filters = send_without_waiting
    XdsServer.next_version = delay_filters
    sys.argv = sys.argv[2:]
    runpy.run_module(sys.argv[0], run_name="__main__")


if __name__ == "__main__":
    main()
