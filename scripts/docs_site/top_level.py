"""Embeds the Markdown files at the root of the repository in pages of the site."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[2]
_PAGES: Final = {
    "CONTRIBUTING.md": "project/contributing.md",
    "SECURITY.md": "project/security.md",
    "CHANGELOG.md": "project/changes.md",
}
"""The page that embeds each file, relative to `docs/`."""


def embed(name: str, *, docs: str) -> str:
    """Return the file `name` without its title. Links to files outside the site become plain text.

    Args:
        name: The name of a file at the root of the repository.
        docs: The relative path from the embedding page to `docs/`, with a trailing slash.
    """

    def relink(link: re.Match[str]) -> str:
        label, path = link["label"], link["path"]
        if path in _PAGES:
            return f"{link['image']}[{label}]({docs}{_PAGES[path]})"
        if path.startswith("docs/") and (ROOT / path).suffix:
            target = f"{docs}{path.removeprefix('docs/')}{link['anchor']}"
            return f"{link['image']}[{label}]({target})"
        return label

    _, _, text = (ROOT / name).read_text(encoding="utf-8").partition("\n")
    local_link = r"(?P<image>!?)\[(?P<label>[^\]]+)\]\((?P<path>[^):#]+)(?P<anchor>#[^)]*|)\)"
    return re.sub(local_link, relink, text)
