"""Update the generated sections of the documentation. `make reference` runs this module."""

from __future__ import annotations

from docs_site.reference import PAGES, PARTS, SCHEMA, fill, schema_text

for page in PAGES:
    page.write_text(fill(page.read_text(encoding="utf-8"), PARTS), encoding="utf-8")
SCHEMA.write_text(schema_text(), encoding="utf-8")
