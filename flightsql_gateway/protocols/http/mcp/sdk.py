"""Serves the tools with the official MCP SDK. Importing this module is slow.

Each request gets its own stateless server, which knows only that request's caller. Requests
therefore share nothing, and any gateway can serve any request. A tool also cannot outlive its
request, so it counts against the caller's limit for as long as it runs.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import Any, Final, cast

import msgspec
from mcp import types
from mcp.server.context import ServerRequestContext
from mcp.server.lowlevel import Server
from mcp.server.streamable_http_manager import StreamableHTTPSessionManager
from mcp.shared.exceptions import MCPError
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from accel_dask import __version__
from flightsql_gateway.protocols.http.calls import HttpCall
from flightsql_gateway.protocols.http.mcp.tools import (
    INSTRUCTIONS,
    Tool,
    has_only_endpoints,
    schema_of,
    tools_of,
)
from flightsql_gateway.protocols.http.problems import problem_of

_MAX_ERROR_CHARACTERS: Final = 4000
_READ_ONLY: Final = types.ToolAnnotations(
    read_only_hint=True, destructive_hint=False, idempotent_hint=True, open_world_hint=False
)

# The SDK logs several lines for each request, and a warning for each malformed message.
logging.getLogger("mcp.server").setLevel(logging.ERROR)


def respond(call: HttpCall) -> ASGIApp:
    """Return the response to the MCP message in the body of `call`."""
    return partial(_serve, call)


async def _serve(call: HttpCall, scope: Scope, receive: Receive, send: Send) -> None:
    server = Server(
        "accel-dask",
        version=__version__,
        instructions=None if has_only_endpoints(call) else INSTRUCTIONS,
        on_list_tools=partial(_list_tools, call),
        on_call_tool=partial(_call_tool, call),
        get_tool_input_schema=lambda _: None,  # No tool takes its arguments from headers.
    )
    server.middleware.clear()  # The pipeline traces the queries itself.
    manager = StreamableHTTPSessionManager(
        server,
        json_response=True,
        stateless=True,
        max_request_body_size=call.parts.settings.http_max_request_bytes,
    )
    unread: list[Message] = [{"type": "http.request", "body": call.body}]

    async def receive_again() -> Message:
        return unread.pop() if unread else await receive()

    async with manager.run():
        await manager.handle_request(scope, receive_again, send)


async def _list_tools(
    call: HttpCall, _context: ServerRequestContext[Any], _page: object
) -> types.ListToolsResult:
    tools = [
        types.Tool(
            name=name,
            title=tool.title,
            description=tool.description,
            input_schema=tool.input_schema or schema_of(cast("type", tool.arguments)),
            output_schema=schema_of(tool.result),
            annotations=_READ_ONLY,
        )
        for name, tool in (await call.in_thread(tools_of, call)).items()
    ]
    return types.ListToolsResult(tools=tools)


async def _call_tool(
    call: HttpCall, _context: ServerRequestContext[Any], request: types.CallToolRequestParams
) -> types.CallToolResult:
    tools = await call.in_thread(tools_of, call)
    if (tool := tools.get(request.name)) is None:
        raise MCPError(
            types.INVALID_PARAMS,
            f"There is no tool {request.name[:100]!r}. The tools are {', '.join(tools)}.",
        )
    return await call.in_thread(_run, call, tool, request.arguments or {})


def _run(call: HttpCall, tool: Tool[Any], arguments: dict[str, Any]) -> types.CallToolResult:
    """Run a tool. A failure is returned as a result, so that the model can read it and retry."""
    try:
        encoded = msgspec.json.encode(tool.call(call, arguments))
    except Exception as error:  # noqa: BLE001 - `problem_of` logs unexpected errors
        problem = problem_of(error)
        text = f"{problem.code}: {problem.detail[:_MAX_ERROR_CHARACTERS]}"
        return types.CallToolResult(content=[types.TextContent(text=text)], is_error=True)
    # Some clients show the model only the text, and others only the structured content.
    return types.CallToolResult(
        content=[types.TextContent(text=encoded.decode())],
        structured_content=msgspec.json.decode(encoded),
    )
