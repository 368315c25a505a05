"""Formats a configuration as YAML, and a plan as a list of differences.

Nothing that this module returns contains a secret.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Any

import yaml

from accel_dask.admin.configuration import Declared, Difference
from accel_dask.cli.access import describe_grant, describe_parameter
from accel_dask.cli.apply import settings
from accel_dask.cli.apply.settings import Setting
from accel_dask.cli.dataset.settings import masked
from accel_dask.connectors.declaration import plain_secrets
from accel_dask.connectors.secret_options import ENV_SUFFIX, VARIABLE_PREFIX
from accel_dask.model.access.endpoints import Endpoint, Parameter
from accel_dask.model.access.providers import IdentityProvider
from accel_dask.model.access.roles import Grant, Role, SqlView
from accel_dask.model.codec import digest
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.tenant import Tenant, User


class _Lines(str):
    """A string that is written as a YAML block (`|`) if it has several lines."""

    __slots__ = ()


class _Dumper(yaml.SafeDumper):  # type: ignore[misc]
    def represent_lines(self, text: _Lines) -> yaml.Node:
        style = "|" if "\n" in text else None
        return self.represent_scalar("tag:yaml.org,2002:str", str(text), style)


_Dumper.add_representer(_Lines, _Dumper.represent_lines)


def export_yaml(records: Iterable[Declared], warn: Callable[[str], None]) -> str:
    """Return the text of a YAML file that declares `records`. Default values are omitted.

    `warn` is called whenever part of a record cannot be exported.
    """
    tenants: dict[str, dict[str, Any]] = {}
    for record in records:
        tenant = tenants.setdefault(record.tenant, {})
        if isinstance(record, Tenant):
            tenant["quota"] = _values(record.quota, settings.QUOTA)
        elif isinstance(record, User):
            tenant.setdefault("users", {})[record.name] = _user(record)
        elif isinstance(record, Role):
            grants = {grant.table: _grant(grant) for grant in record.grants}
            tenant.setdefault("roles", {})[record.name] = {"grants": grants} | _rights(record)
        elif isinstance(record, Endpoint):
            tenant.setdefault("endpoints", {})[record.name] = _endpoint(record, _parameter)
        elif isinstance(record, IdentityProvider):
            tenant.setdefault("providers", {})[record.name] = _provider(record)
        elif isinstance(record, SqlView):
            tenant.setdefault("views", {})[record.name] = {"sql": _Lines(record.sql)}
        else:
            tenant.setdefault("datasets", {})[record.name] = _dataset(_exportable(record, warn))
    ordered = {
        name: {key: tenant[key] for key in settings.TENANT_SECTIONS if tenant.get(key)}
        for name, tenant in tenants.items()
    }
    text: str = yaml.dump({"tenants": ordered}, Dumper=_Dumper, sort_keys=False, width=math.inf)
    return text


def _user(user: User) -> dict[str, Any]:
    # The roles are always written, because omitting them would mean "unchanged".
    claims = {name: values[0] if len(values) == 1 else list(values) for name, values in user.claims}
    return {"roles": list(user.roles)} | ({"claims": claims} if claims else {})


def _provider(provider: IdentityProvider, *, with_defaults: bool = False) -> dict[str, Any]:
    blocks = replace(provider, public_keys=tuple(map(_Lines, provider.public_keys)))
    written = _values(blocks, settings.PROVIDER, with_defaults=with_defaults)
    for group, role in provider.group_roles:
        written.setdefault("group_roles", {}).setdefault(group, []).append(role)
    return written


def _rights(role: Role) -> dict[str, Any]:
    written = {"endpoints": list(role.endpoints), "endpoints_only": role.endpoints_only}
    return {key: value for key, value in written.items() if value}


def _endpoint(endpoint: Endpoint, write: Callable[[Parameter], object]) -> dict[str, Any]:
    written = {
        "sql": _Lines(endpoint.sql),
        "description": _Lines(endpoint.description),
        "parameters": {one.name: write(one) for one in endpoint.parameters},
    }
    return {key: value for key, value in written.items() if value}


def _parameter(parameter: Parameter) -> dict[str, Any]:
    if (values := parameter.default) is None:
        return {"type": parameter.type}
    default = (list(values) if parameter.is_list else values[0]) if values else None
    return {"type": parameter.type, "default": default}


def _grant(grant: Grant) -> dict[str, Any]:
    written = {
        "where": None if grant.where is None else _Lines(grant.where),
        "columns": None if grant.columns is None else list(grant.columns),
        "masks": {mask.column: mask.expression for mask in grant.masks} or None,
    }
    return {key: value for key, value in written.items() if value is not None}


def _values(
    record: object, known: Mapping[str, Setting], *, with_defaults: bool = False
) -> dict[str, Any]:
    return {
        name: setting.written(value)
        for name, setting in known.items()
        if (value := getattr(record, setting.field)) != setting.default or with_defaults
    }


def _dataset(dataset: Dataset, *, with_defaults: bool = False) -> dict[str, Any]:
    written = {
        "source": {"connector": dataset.source.connector, **dict(dataset.source.options)},
        **_values(dataset, settings.DATASET, with_defaults=with_defaults),
    }
    if dataset.column_descriptions:
        written["column_descriptions"] = dict(dataset.column_descriptions)
    if dataset.rollups:
        written["rollups"] = {one.name: _values(one, settings.ROLLUP) for one in dataset.rollups}
    if (fallback := dataset.fallback) is not None:
        chosen = _values(fallback, settings.FALLBACK, with_defaults=with_defaults)
        written["fallback"] = chosen | dict(fallback.options)
    return written


def _exportable(dataset: Dataset, warn: Callable[[str], None]) -> Dataset:
    """Return a copy of `dataset` without plain-text secrets.

    A secret in the source's options is replaced with the name of an environment variable. A secret
    in the fallback's options is replaced with `***`.
    """
    name = dataset.dataset_id
    if dataset.hold is not None:
        warn(
            f"{name} is held at snapshot {dataset.hold.snapshot}. Holds are not exported, so "
            "another cluster would load the newest snapshot."
        )
    options = dict(dataset.source.options)
    for option, text in dataset.source.options:
        if option in plain_secrets(dataset) or masked(option, text) != text:
            variable = re.sub(r"\W", "_", f"{VARIABLE_PREFIX}{name}_{option}").upper()
            del options[option]
            options.setdefault(option + ENV_SUFFIX, variable)
            warn(
                f"The source option {option!r} of {name} contains a secret, and was exported as a "
                f"reference. Before you apply the file, set {options[option + ENV_SUFFIX]} to the "
                "option's value in the environment of the masters and workers."
            )
    fallback = dataset.fallback
    if fallback is not None:
        shown = tuple((option, masked(option, text)) for option, text in fallback.options)
        if shown != fallback.options:
            warn(f"A secret in the fallback of {name} was masked. Use password_env instead.")
        fallback = replace(fallback, options=shown)
    source = replace(dataset.source, options=tuple(sorted(options.items())))
    return replace(dataset, source=source, fallback=fallback)


def label(record: Declared) -> str:
    """Return the kind and name of a record, such as `dataset acme.orders`."""
    if isinstance(record, Dataset | Role | SqlView | Endpoint | IdentityProvider):
        return f"{record.KIND} {record.tenant}.{record.name}"
    if isinstance(record, User):
        return f"user {record.name} of tenant {record.tenant}"
    return f"tenant {record.tenant}"


def changed_keys(difference: Difference) -> list[str]:
    """Return the keys whose values change, such as `replicas` and `source.path`."""
    is_new = difference.before is None
    before = _flat(difference.before, with_defaults=True)
    after = _flat(difference.after, with_defaults=not is_new)
    return [key for key in after | before if before.get(key) != after.get(key)]


def describe(difference: Difference) -> Iterator[str]:
    """Yield a heading for the changed record, followed by a line for each changed setting."""
    before, after = difference.before, difference.after
    yield f"{'+' if before is None else '-' if after is None else '~'} {label(difference.record)}"
    if after is None:
        return
    if before is not None and difference.changes_token:
        yield "    token: changed"
    keys = changed_keys(difference)
    for key in keys:
        old = f"{_shown(before, key)} -> " if before else ""
        yield f"    {key}: {old}{_shown(after, key)}"
    if isinstance(before, Dataset) and not keys:
        yield "    rollups: reordered"


def _flat(record: Declared | None, *, with_defaults: bool) -> dict[str, object]:
    if isinstance(record, Tenant):
        quota = _values(record.quota, settings.QUOTA, with_defaults=with_defaults)
        return dict(_leaves({"quota": quota}))
    if isinstance(record, Dataset):
        return dict(_leaves(_dataset(record, with_defaults=with_defaults)))
    if isinstance(record, User):
        return dict(_leaves(_user(record)))
    if isinstance(record, IdentityProvider):  # A hash is enough to show that a key has changed.
        short = replace(record, public_keys=tuple(digest(pem)[:12] for pem in record.public_keys))
        return dict(_leaves(_provider(short, with_defaults=with_defaults)))
    if isinstance(record, Role):
        grants = {f"grants.{grant.table}": describe_grant(grant) for grant in record.grants}
        return {**grants, **_rights(record)}
    if isinstance(record, Endpoint):
        return dict(_leaves(_endpoint(record, describe_parameter)))
    return {"sql": record.sql} if record else {}


def _leaves(mapping: Mapping[str, object], prefix: str = "") -> Iterator[tuple[str, object]]:
    for key, value in mapping.items():
        if isinstance(value, dict):
            yield from _leaves(value, f"{prefix}{key}.")
        else:
            yield prefix + key, value


def _shown(record: Declared, key: str) -> str:
    value = _flat(record, with_defaults=True).get(key)
    if value is None or value in ("", []):
        return "none"
    if isinstance(record, Dataset) and key in {f"source.{name}" for name in plain_secrets(record)}:
        return "***"
    if isinstance(value, list):
        return f"[{', '.join(value)}]"
    if isinstance(record, Role | SqlView | Endpoint) and isinstance(value, str):
        # Reviewers need to see the SQL as it is.
        return value.replace("\n", "\n        ")
    return masked(key, value) if isinstance(value, str) else json.dumps(value)
