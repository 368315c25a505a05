"""Sphinx configuration for `make docs`. The site works offline, without a web server."""

from __future__ import annotations

import sys
from importlib import metadata
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1] / "scripts"))

project = "accel-dask"
version = release = metadata.version(project)
extensions = ["myst_parser", "sphinx_copybutton", "docs_site.extension"]

myst_enable_extensions = ["deflist"]
myst_heading_anchors = 3

copybutton_prompt_text = "$ "
copybutton_line_continuation_character = "\\"

html_theme = "furo"
html_title = project
html_static_path = ["assets"]
html_css_files = ["site.css"]
html_copy_source = False
html_show_sphinx = False
html_show_copyright = False
