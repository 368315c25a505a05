"""The package's build backend: setuptools, with a step that builds the web console.

A wheel and a source distribution both contain the built console, so installing either needs no
Node.js. An editable installation does not run that step.
"""

from __future__ import annotations

import os
import shutil
from typing import Any

import bundle
from setuptools import build_meta
from setuptools.build_meta import *  # noqa: F403 - the other hooks are unchanged

_SKIP = "ACCEL_SKIP_WEB"


def _to_build() -> list[str]:
    return bundle.outdated(["console"]) if os.environ.get(_SKIP, "") in {"", "0"} else []


def _node_requirements() -> list[str]:
    return [bundle.NODE_REQUIREMENT] if _to_build() and bundle.system_node() is None else []


def _build_console() -> None:
    try:
        bundle.build(_to_build())
    except bundle.BundleError as error:
        raise SystemExit(
            f"{error} The build needs access to an npm registry. To install the package "
            f"without the web console, set {_SKIP}=1. The client does not need the console."
        ) from error


def get_requires_for_build_sdist(config_settings: Any = None) -> list[str]:
    """Return the build's requirements. They include Node.js if it is needed and missing."""
    return [*build_meta.get_requires_for_build_sdist(config_settings), *_node_requirements()]


def get_requires_for_build_wheel(config_settings: Any = None) -> list[str]:
    """Return the build's requirements. They include Node.js if it is needed and missing."""
    return [*build_meta.get_requires_for_build_wheel(config_settings), *_node_requirements()]


def build_sdist(sdist_directory: str, config_settings: Any = None) -> str:
    """Build the console and then the source distribution. Return the archive's file name."""
    _build_console()
    return build_meta.build_sdist(sdist_directory, config_settings)


def build_wheel(
    wheel_directory: str, config_settings: Any = None, metadata_directory: str | None = None
) -> str:
    """Build the console and then the wheel. Return the wheel's file name."""
    _build_console()
    # setuptools would otherwise add the files of earlier builds to the wheel.
    shutil.rmtree("build/lib", ignore_errors=True)
    return build_meta.build_wheel(wheel_directory, config_settings, metadata_directory)
