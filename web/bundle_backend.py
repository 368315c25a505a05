"""The package's build backend: setuptools, with a step that adds the web bundles to a wheel.

Editable installations and source distributions do not run that step, so they need no Node.js.
"""

from __future__ import annotations

import os
import shutil
from typing import Any

import bundle
from setuptools import build_meta
from setuptools.build_meta import *  # noqa: F403 - the other hooks are unchanged

_SKIP = "ACCEL_SKIP_WEB"


def _is_skipped() -> bool:
    return os.environ.get(_SKIP, "") not in {"", "0"}


def get_requires_for_build_wheel(config_settings: Any = None) -> list[str]:
    """Return the build's requirements. They include Node.js if it is needed and missing."""
    needs_node = not _is_skipped() and bundle.outdated() and bundle.system_node() is None
    node = [bundle.NODE_REQUIREMENT] if needs_node else []
    return [*build_meta.get_requires_for_build_wheel(config_settings), *node]


def build_wheel(
    wheel_directory: str, config_settings: Any = None, metadata_directory: str | None = None
) -> str:
    """Build the web bundles and then the wheel. Return the wheel's file name."""
    if not _is_skipped():
        try:
            bundle.build()
        except bundle.BundleError as error:
            raise SystemExit(
                f"{error} The build needs access to an npm registry. To install the package "
                f"without the web console, set {_SKIP}=1. The client does not need the console."
            ) from error
    for output in bundle.OUTPUTS.values():
        # setuptools would otherwise add the assets of earlier builds to the wheel.
        shutil.rmtree("build/lib" / output, ignore_errors=True)
    return build_meta.build_wheel(wheel_directory, config_settings, metadata_directory)
