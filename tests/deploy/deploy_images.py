"""A Docker daemon, and the images that the tests build with it. No registry is used."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from deploy_runtime import ROOT, TOOLS, daemon, poll, run, succeeds

from accel_dask import __version__

IMAGE: Final = f"accel-dask:{__version__}"
NEXT_VERSION: Final = f"{__version__}.post1"
NEXT_IMAGE: Final = f"accel-dask:{NEXT_VERSION}"
"""The same code with another version number, to which the tests upgrade."""
PAUSE_IMAGE: Final = "pause:test"
_BASE_IMAGE: Final = "base:test"
_ETCD_IMAGE: Final = "etcd:test"
_INIT: Final = TOOLS / "debian/usr/bin/catatonit"


@contextmanager
def docker_with_images() -> Iterator[None]:
    """Start Docker, and build the images from the working tree. Layers are cached between runs."""
    with daemon("dockerd", f"--data-root={TOOLS}/docker", f"--init-path={_INIT}"):
        poll(lambda: succeeds("docker", "info"), "Docker")
        if left := run("docker", "ps", "--all", "--quiet").split():  # from an interrupted run
            run("docker", "rm", "--force", *left)
        run("docker", "network", "prune", "--force")
        run("docker", "volume", "prune", "--force")
        _build_substitutes()
        _build_product()
        run("docker", "image", "prune", "--force")
        yield


def _build_substitutes() -> None:
    """Build the images that a user would pull from a registry."""
    if not succeeds("docker", "image", "inspect", _BASE_IMAGE):
        run("sh", "-c", f'tar -C "$0" -c . | docker import - {_BASE_IMAGE}', TOOLS / "base")
    programs = TOOLS / "debian/usr/bin"
    for image, lines in (
        (_ETCD_IMAGE, "COPY etcd /usr/local/bin/etcd"),
        (PAUSE_IMAGE, 'COPY catatonit /\nENTRYPOINT ["/catatonit", "-P"]'),
    ):
        if not succeeds("docker", "image", "inspect", image):
            _build(image, programs, "--file=-", stdin=f"FROM scratch\n{lines}")


def _build_product() -> None:
    with tempfile.TemporaryDirectory(dir=TOOLS) as directory:
        # The context is a copy, so that the wheels need not be put into the working tree.
        context = Path(directory)
        files = run("git", "-C", ROOT, "ls-files", "--cached", "--others", "--exclude-standard")
        for name in files.splitlines():
            if (ROOT / name).is_file():
                (context / name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy2(ROOT / name, context / name)
        # The image is built without a network, so it needs the bundles of scripts/deploy_tools.sh.
        for bundle in ("flightsql_gateway/protocols/http/static", "accel_dask/demo/app/static"):
            shutil.copytree(ROOT / bundle, context / bundle)
        for wheel in (TOOLS / "wheels").iterdir():
            os.link(wheel, context / "deploy/wheels" / wheel.name)
        _build(
            IMAGE,
            context,
            f"--file={context}/deploy/Dockerfile",
            f"--build-arg=BASE_IMAGE={_BASE_IMAGE}",
            f"--build-arg=ETCD_IMAGE={_ETCD_IMAGE}",
            "--build-arg=PIP_NO_INDEX=true",
        )
    next_version = f"""
        FROM {IMAGE}
        USER 0
        RUN sed -i 's/^__version__ = .*/__version__ = "{NEXT_VERSION}"/' \\
            /opt/accel-dask/lib/*/site-packages/accel_dask/__init__.py
        USER 10001:10001
    """
    _build(NEXT_IMAGE, "-", stdin=next_version)


def _build(image: str, context: str | Path, *options: str, stdin: str = "") -> None:
    build = ("env", "DOCKER_BUILDKIT=1", "docker", "build", "--network=none", "--progress=plain")
    run(*build, f"--tag={image}", *options, context, stdin=stdin)
