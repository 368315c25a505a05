"""The Model Context Protocol (MCP) at `/mcp`, through which AI agents query the gateway.

`tools` defines the tools, `sdk` serves them with the official SDK, and `endpoint` is the route.
"""
