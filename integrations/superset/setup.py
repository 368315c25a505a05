"""Build `accel_dask_superset`, a copy of `accel_dask` under a package name of its own."""

from __future__ import annotations

import subprocess
import sys

from setuptools import setup
from setuptools.command.build_py import build_py


class BuildRenamed(build_py):
    """Copies the modules and then rewrites their imports."""

    def run(self) -> None:
        super().run()
        subprocess.run((sys.executable, "rename_imports.py", self.build_lib), check=True)


setup(cmdclass={"build_py": BuildRenamed})
