"""Raises an error on import if the `server` extra is not installed, or cannot work.

Modules that run or administer a cluster import this module first. Client-only installations do not
need the extra.
"""

from __future__ import annotations

from importlib.machinery import ExtensionFileLoader, PathFinder
from importlib.util import find_spec
from typing import Final

from accel_dask.errors import MissingPart, install_advice

PACKAGES: Final = (
    "dask",
    "distributed",
    "bokeh",
    "duckdb",
    "pyiceberg",
    "pyiceberg_core",
    "mmh3",
    "blake3",
    "obstore",
    "fsspec",
    "urllib3",
    "grpc",
    "google",  # `find_spec` needs the parent package before it can find a subpackage.
    "google.protobuf",
    "adbc_driver_flightsql",
    "adbc_driver_manager",
    "prometheus_client",
    "cryptography",
    "jwt",
    "uvicorn",
    "httptools",
    "starlette",
    "anyio",
    "mcp",
    "psutil",
    "tzdata",
    "yaml",
)
"""The import names of the packages in the `server` extra."""

for _name in PACKAGES:
    if find_spec(_name) is None:
        raise MissingPart(
            f"This feature needs the server extra of accel-dask, but the package {_name} is not "
            "installed. " + install_advice("accel-dask[server]"),
            name=_name,
        )


def _has_compiled_parser() -> bool:
    """Return whether sqlglot's parser is a C extension, without importing sqlglot."""
    package = find_spec("sqlglot")
    parser = package and PathFinder.find_spec("parser", package.submodule_search_locations)
    return parser is not None and isinstance(parser.loader, ExtensionFileLoader)


# A subclass of the compiled parser can be defined, so only the first query would fail.
if _has_compiled_parser():
    raise MissingPart(
        "This feature needs the pure Python parser of sqlglot, but the package sqlglotc has "
        "replaced it with a compiled one. Run pip uninstall sqlglotc, or install accel-dask in "
        "an environment of its own.",
        name="sqlglot",
    )
