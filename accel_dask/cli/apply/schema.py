"""Generates the JSON Schema for the YAML files. Editors use it for completion and validation."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import MISSING
from typing import Any, Final

from accel_dask.cli.apply import settings
from accel_dask.cli.apply.settings import Setting, ValueType
from accel_dask.connectors.connector import Connector
from accel_dask.connectors.olap.settings import OPTIONS as FALLBACK_OPTIONS
from accel_dask.connectors.registry import working_connectors
from accel_dask.model.access.endpoints import Parameter
from accel_dask.model.access.providers import IdentityProvider
from accel_dask.model.datasets.dataset import Dataset, Rollup, SourceSpec
from accel_dask.model.datasets.fallback import FallbackSpec
from accel_dask.model.tenant import Quota
from accel_dask.system.docstrings import attribute_docstrings

Schema = dict[str, Any]

_SCALAR: Final[Schema] = {"type": ["string", "number", "boolean", "null"]}
_TYPES: Final[Mapping[ValueType, Schema]] = {
    ValueType.STRING: _SCALAR,
    ValueType.LIST: {"type": ["array", "string"], "items": _SCALAR},
    ValueType.INTEGER: {"type": "integer", "minimum": 0},
    ValueType.BOOLEAN: {"enum": [True, False, "on", "off"]},
    ValueType.SIZE: {
        "type": ["string", "integer"],
        "pattern": r"^\d+(\.\d+)? *([KMGTkmgt][Ii]?[Bb])?$",
    },
    ValueType.SECONDS: {"type": ["string", "number"], "pattern": r"^\d+(\.\d+|[smhd])?$"},
    ValueType.MILLISECONDS: {"type": ["string", "integer"], "pattern": r"^\d+(ms|[smhd])?$"},
}


def json_schema() -> Schema:
    """Return the schema of a file. It includes the options of all installed connectors."""
    described = attribute_docstrings(Dataset)
    options = {name: _SCALAR | {"description": text} for name, text in FALLBACK_OPTIONS.items()}
    fallback = _object(_properties(FallbackSpec, settings.FALLBACK) | options, "engine", "uri")
    rollup = _object(_properties(Rollup, settings.ROLLUP), "measures")
    sections = {
        "source": _source(),
        "column_descriptions": _by_name(_SCALAR, described["column_descriptions"]),
        "rollups": _by_name(rollup, described["rollups"]),
        "fallback": fallback | {"description": described["fallback"]},
    }
    dataset = _object(sections | _properties(Dataset, settings.DATASET), "source")
    user = _object(
        {name: {"type": "string", "description": text} for name, text in settings.USER_KEYS.items()}
        | _user_access()
    )
    sql = {"description": "A SELECT statement in DuckDB's dialect.", "type": "string"}
    view = _object({"sql": sql}, "sql")
    tenant = _object(
        {
            "quota": _object(_properties(Quota, settings.QUOTA)),
            "users": _by_name(user, "The tenant's users, by name."),
            "providers": _by_name(_provider(), "The tenant's identity providers, by name."),
            "roles": _by_name(_role(), "The tenant's roles, by name."),
            "datasets": _by_name(dataset, "The tenant's datasets, by name."),
            "views": _by_name(view, "The tenant's views, by name."),
            "endpoints": _by_name(_endpoint(sql), "The tenant's endpoints, by name."),
        }
    )
    return {
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "Tenants, users, roles, datasets and views of an accel-dask cluster",
        **_object({"tenants": _by_name(tenant, "The tenants, by name.")}),
        "patternProperties": {f"^{settings.ANCHOR_PREFIX}": {}},
    }


def _user_access() -> dict[str, Schema]:
    value: Schema = {"type": ["string", "number", "boolean"]}
    claim = {"type": [*value["type"], "array"], "items": value}
    return {
        "roles": {
            "description": "The user's roles. The key is required for a new user. If it is "
            "omitted, an existing user keeps the current roles.",
            "type": ["array", "string", "null"],
            "items": _SCALAR,
        },
        "claims": _by_name(claim, "The values that row policies read with claim(), by name."),
    }


def _provider() -> Schema:
    groups = _by_name(_TYPES[ValueType.LIST], attribute_docstrings(IdentityProvider)["group_roles"])
    properties = _properties(IdentityProvider, settings.PROVIDER) | {"group_roles": groups}
    return _object(properties, "issuer", "audience")


def _role() -> Schema:
    where: Schema = {"description": "The row policy, an SQL condition. Default: all rows."}
    columns: Schema = {
        "description": "The readable columns. Required if there are masks. Default: all columns.",
        "minItems": 1,
    }
    grant: dict[str, Schema] = {
        "where": where | {"type": ["string", "boolean"]},
        "columns": columns | _TYPES[ValueType.LIST],
        "masks": _by_name(_SCALAR, "The SQL expression that replaces each masked column."),
    }
    only = "Whether the grants apply only to the role's endpoints, and not to a user's own SQL."
    return _object(
        {
            "grants": _by_name(_object(grant), "The grants, by dataset or view."),
            "endpoints": {"description": "The endpoints that the role can call."}
            | _TYPES[ValueType.LIST],
            "endpoints_only": {"description": only} | _TYPES[ValueType.BOOLEAN],
        }
    )


def _endpoint(sql: Schema) -> Schema:
    default = "The value if the caller omits the parameter. Without this key, it is required."
    parameter: dict[str, Schema] = {
        "type": {"description": attribute_docstrings(Parameter)["type"], "type": "string"},
        "default": {"description": default, "type": [*_SCALAR["type"], "array"], "items": _SCALAR},
    }
    properties = {
        "sql": sql,
        "description": {"description": "The text for OpenAPI and MCP clients.", "type": "string"},
        "parameters": _by_name(_object(parameter, "type"), "One entry for each `$name` in `sql`."),
    }
    return _object(properties, "sql")


def _object(properties: Mapping[str, Schema], *required: str) -> Schema:
    kind: Schema = {"type": ["object", "null"]}
    if required:
        kind = {"type": "object", "required": list(required)}
    return kind | {"additionalProperties": False, "properties": dict(properties)}


def _by_name(item: Schema, description: str) -> Schema:
    return {"description": description, "type": ["object", "null"], "additionalProperties": item}


def _properties(record: type, known: Mapping[str, Setting]) -> dict[str, Schema]:
    described = attribute_docstrings(record)
    properties = {}
    for name, setting in known.items():
        schema: Schema = {"description": described[setting.field]}
        if setting.type is ValueType.CHOICE:
            schema["enum"] = [str(member) for member in type(setting.default)]
        else:
            schema |= _TYPES[setting.type]
        if setting.default not in (MISSING, None):
            schema["default"] = setting.written(setting.default)
        properties[name] = schema
    return properties


def _source() -> Schema:
    # Unlisted options are allowed, because connectors accept object store options and prefixes.
    connectors = list(working_connectors())
    connector = {
        "description": attribute_docstrings(SourceSpec)["connector"],
        "type": "string",
        "examples": [one.name for one in connectors],
    }
    return {
        "description": "The connector that reads the source, and the connector's options.",
        "type": "object",
        "required": ["connector"],
        "properties": {"connector": connector},
        "additionalProperties": _SCALAR,
        "allOf": [_options_of(one) for one in connectors],
    }


def _options_of(connector: Connector) -> Schema:
    options = {
        spelling: {"description": option.help}
        for option in connector.options
        for spelling in option.spellings
    }
    return {
        "if": {"properties": {"connector": {"const": connector.name}}},
        "then": {"properties": options},
    }
