"""Runs a task with the official Python SDK, and prints each result as a line of JSON.

Usage: task.py http|stdio|oauth TABLE. With `oauth`, the first line is the address that the user must open.
"""

import asyncio
import json
import os
import sys

from mcp import Client, StdioServerParameters
from mcp.client.oauth import BearerAuth, BrowserAuth

transport, table = sys.argv[1:]


async def show(value):
    print(json.dumps(value), flush=True)


def connect(auth, mode):
    if transport == "stdio":
        return Client(StdioServerParameters(command=os.environ["WRIT_BINARY"], args=["mcp"], env=dict(os.environ)), mode=mode)
    return Client(os.environ["WRIT_MCP_URL"], auth=auth, mode=mode)


async def main():
    auth = BrowserAuth("Test editor", open_url=show) if transport == "oauth" else BearerAuth(os.environ["WRIT_TOKEN_AGENT"])
    async with connect(auth, "auto") as client:
        await show([tool.name for tool in (await client.list_tools()).tools])
        for tool, arguments in [("databases", {}), ("describe", {"search": table}), ("query", {"sql": f"SELECT count(*) FROM {table}"}),
                                ("query", {"sql": f"DROP TABLE {table}"}), ("propose_change", {"sql": f"DELETE FROM {table}"})]:
            result = (await client.call_tool(tool, arguments)).structured_content
            await show(result)
    # A second client, which uses the older handshake, fetches the result.
    async with connect(auth, "legacy") as client:
        while result["status"] in ("waiting", "running"):
            result = (await client.call_tool("wait", {"handle": result["handle"]})).structured_content
        await show(result)


asyncio.run(main())
