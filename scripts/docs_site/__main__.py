"""Update the generated sections of the documentation. `make reference` runs this module."""

from __future__ import annotations

from docs_site.reference import PAGES, PARTS, fill

for page in PAGES:
    page.write_text(fill(page.read_text(encoding="utf-8"), PARTS), encoding="utf-8")
