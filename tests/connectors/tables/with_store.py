"""Runs a command with an empty object store and Iceberg REST catalog.

PYTHONPATH=tests/support python tests/connectors/tables/with_store.py COMMAND...
"""

from __future__ import annotations

import os
import subprocess
import sys

from object_store import ObjectStore

store = ObjectStore()
try:
    told = os.environ | dict(store.environment) | {"ICEBERG_CATALOG_URI": store.catalog["uri"]}
    sys.exit(subprocess.run(sys.argv[1:], env=told, check=False).returncode)
finally:
    store.close()
