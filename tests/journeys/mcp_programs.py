"""A server and a client with the MCP SDK: ``server PORT`` and ``client URL``.

The client prints the address of its login, and then the result of a tool.
"""

import sys

import anyio
import httpx2
from mcp import Client
from mcp.client.oauth import BrowserAuth
from mcp.client.streamable_http import streamable_http_client
from mcp.server import MCPServer


def add(first: int, second: int) -> int:
    return first + second


async def show(text):
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


async def call(url):
    http = httpx2.AsyncClient(auth=BrowserAuth("test", open_url=show), timeout=None, trust_env=False)
    async with http, Client(streamable_http_client(url, http_client=http)) as client:
        await show((await client.call_tool("add", {"first": 1, "second": 2})).content[0].text)


if __name__ == "__main__":
    if sys.argv[1] == "client":
        anyio.run(call, sys.argv[2])
    else:
        server = MCPServer("tools")
        server.tool()(add)
        server.run("streamable-http", host="127.0.0.1", port=int(sys.argv[2]))
