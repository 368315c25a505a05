"""Serves the files of the web console, which `web/bundle.py` builds from `web/src/console`."""

from __future__ import annotations

import secrets
from functools import partial
from pathlib import Path
from typing import Final

from starlette.requests import Request
from starlette.responses import HTMLResponse, Response
from starlette.routing import Route

from flightsql_gateway.protocols.http.formats.negotiation import accepts_gzip

BUNDLE: Final = Path(__file__).with_name("static")
_NOTICES: Final = "third-party-notices.txt"
_MEDIA_TYPES: Final = {".js": "text/javascript", ".css": "text/css"}
_POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self' 'nonce-{nonce}'; img-src data:; "
    "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'"
)
"""The Content Security Policy. The SQL editor needs the nonce, because it creates a style sheet."""
_PAGE_HEADERS: Final = {
    "cache-control": "no-store",
    "cross-origin-opener-policy": "same-origin",
    "referrer-policy": "no-referrer",  # After single sign-on, the URL has an authorization code.
    "x-frame-options": "DENY",
}
_ASSET_HEADERS: Final = {
    "cache-control": "public, max-age=31536000, immutable",  # The name has a hash of the content.
    "vary": "Accept-Encoding",
}
_NOT_BUILT: Final = """<!doctype html>
<html lang="en">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark">
<title>accel-dask</title>
<style nonce="{nonce}">body { font: 16px/1.5 system-ui; max-width: 36em; margin: 15vh auto;
padding: 0 1em }</style>
<h1>The console is not built</h1>
<p>In a clone of the repository, run <code>make web</code>. If you installed the package with
<code>ACCEL_SKIP_WEB=1</code>, install it again without that variable. Then restart the gateway.</p>
<p>The HTTP API works without the console. It is described at
<a href="openapi.json">/openapi.json</a>.</p>
</html>
"""


def console_routes() -> list[Route]:
    """Load the console into memory, and return its routes. The routes need no token.

    Each file has its own route. No path from a request is therefore used to open a file, and an
    unknown path gets the API's usual error.
    """
    if not (index := BUNDLE / "index.html").exists():
        return [Route("/", partial(_page, _NOT_BUILT))]
    routes = [
        Route("/", partial(_page, index.read_text(encoding="utf-8"))),
        Route(f"/{_NOTICES}", partial(_notices, (BUNDLE / _NOTICES).read_bytes())),
    ]
    for path in (BUNDLE / "assets").iterdir():
        if media_type := _MEDIA_TYPES.get(path.suffix):
            plain, compressed = path.read_bytes(), Path(f"{path}.gz").read_bytes()
            endpoint = partial(_asset, media_type, plain, compressed)
            routes.append(Route(f"/assets/{path.name}", endpoint))
    return routes


async def _page(template: str, _: Request) -> Response:
    nonce = secrets.token_urlsafe(18)
    headers = _PAGE_HEADERS | {"content-security-policy": _POLICY.format(nonce=nonce)}
    return HTMLResponse(template.replace("{nonce}", nonce), headers=headers)


async def _notices(content: bytes, _: Request) -> Response:
    return Response(content, media_type="text/plain")


async def _asset(media_type: str, plain: bytes, compressed: bytes, request: Request) -> Response:
    if accepts_gzip(request.headers.get("accept-encoding", "")):
        return Response(compressed, 200, _ASSET_HEADERS | {"content-encoding": "gzip"}, media_type)
    return Response(plain, 200, _ASSET_HEADERS, media_type)
