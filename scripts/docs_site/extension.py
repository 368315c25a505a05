"""The Sphinx extension that adapts the repository's Markdown files to the site."""

from __future__ import annotations

from typing import Any

from docutils import nodes
from sphinx.util.docutils import SphinxDirective

from docs_site import wire
from docs_site.reference import fill
from docs_site.top_level import ROOT, embed


class FromTop(SphinxDirective):
    """Includes a file from the root of the repository in a page of `docs/project/`."""

    required_arguments = 1

    def run(self) -> list[nodes.Node]:
        self.env.note_dependency(str(ROOT / self.arguments[0]))
        text = embed(self.arguments[0], docs="../")
        return self.parse_text_to_nodes(text, allow_section_headings=True)


def describe_functions(_app: Any, page: str, source: list[str]) -> None:
    """Add the installed DuckDB's descriptions to the committed list of SQL functions."""
    if page == "reference/sql":
        source[0] = fill(source[0], {"sql-functions": wire.described_sql_functions})


def setup(app: Any) -> dict[str, Any]:
    """Register the extension with Sphinx."""
    app.add_directive("from-top", FromTop)
    app.connect("source-read", describe_functions)
    return {"parallel_read_safe": True}
