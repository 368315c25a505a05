"""Reads a configuration from YAML files.

An invalid value is reported and then treated as omitted, so that one run finds all errors.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from accel_dask.access.parameters import normalized
from accel_dask.admin.access import sorted_grants, trimmed_sql
from accel_dask.admin.configuration import Configuration, Declared, DeclaredUser
from accel_dask.admin.tenants import new_token, sorted_claims, sorted_roles
from accel_dask.cli.apply import settings
from accel_dask.cli.apply.nodes import Keys, Place, Value, Walker
from accel_dask.cli.apply.settings import Setting, ValueType
from accel_dask.cli.dataset.settings import column_descriptions, parse_switch
from accel_dask.cli.options import parse_names
from accel_dask.config import read_file_text
from accel_dask.connectors.connector import Connector
from accel_dask.connectors.declaration import check_required
from accel_dask.connectors.olap.settings import OPTIONS as FALLBACK_OPTIONS
from accel_dask.connectors.registry import connector_names, load_connector
from accel_dask.connectors.secret_options import base_name
from accel_dask.errors import ConfigError
from accel_dask.model.access.endpoints import Endpoint, Parameter
from accel_dask.model.access.providers import IdentityProvider
from accel_dask.model.access.roles import Grant, Mask, Role, SqlView
from accel_dask.model.datasets.dataset import Dataset, Rollup, SourceSpec, check_spread
from accel_dask.model.datasets.fallback import FallbackSpec
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.tenant import Quota, Tenant, User

MIN_TOKEN_LENGTH: Final = 32
_TOKEN: Final = re.compile(rf"[!-~]{{{MIN_TOKEN_LENGTH},}}")
_VARIABLE: Final = re.compile(r"[A-Z_][A-Z0-9_]*")
_SUFFIXES: Final = (".yaml", ".yml")


class Reader(Walker):
    """Combines files into one configuration. A tenant can appear in several files."""

    def __init__(
        self, saved_users: Iterable[User] = (), only_tenants: frozenset[str] = frozenset()
    ) -> None:
        """Create a reader.

        Args:
            saved_users: Records from `export --token-hashes`, used if a user declares no token.
            only_tenants: The tenants to read, or empty for all. The token files and token variables
                of the other tenants do not have to exist.
        """
        super().__init__()
        self._saved_users = {(user.tenant, user.name): user for user in saved_users}
        self._only_tenants = only_tenants
        self._declared: dict[tuple[str, ...], Place] = {}
        self._quotas: dict[TenantId, Quota | None] = {}
        self._users: list[DeclaredUser] = []
        self._datasets: list[Dataset] = []
        self._providers: list[IdentityProvider] = []
        self._roles: list[Role] = []
        self._views: list[SqlView] = []
        self._endpoints: list[Endpoint] = []

    def read(self, paths: Iterable[Path]) -> Configuration:
        """Read the given files, and all YAML files in the given directories.

        Errors are added to `errors`.
        """
        files = {file.resolve(): file for path in paths for file in self._files(path)}
        for file in files.values():
            for document in self.documents(file):
                top = self.fields(document, ("tenants",), settings.ANCHOR_PREFIX)
                for name, tenant in self.entries(top.get("tenants")).items():
                    if not self._only_tenants or name in self._only_tenants:
                        self._tenant(TenantId(name), tenant)
        quotas = self._quotas.items()
        return Configuration(
            tenants=tuple(Tenant(tenant=name, quota=quota or Quota()) for name, quota in quotas),
            without_quota=frozenset(name for name, quota in quotas if quota is None),
            users=tuple(self._users),
            datasets=tuple(self._datasets),
            roles=tuple(self._roles),
            views=tuple(self._views),
            endpoints=tuple(self._endpoints),
            providers=tuple(self._providers),
        )

    def report_field(self, record: Declared, field: tuple[str, ...], message: object) -> None:
        """Record an error at the line that declares a field of `record`."""
        keys: Keys = ("tenants", record.tenant)
        if isinstance(record, User | Role | SqlView | Endpoint | IdentityProvider):
            keys += (f"{record.KIND}s", record.name)
        elif isinstance(record, Dataset):
            names = {setting.field: name for name, setting in settings.DATASET.items()}
            keys += ("datasets", record.name)
            field = (*(names.get(name, name) for name in field[:1]), *field[1:])
        self.report(self.place_of((*keys, *field)), message)

    def _files(self, path: Path) -> list[Path]:
        if not path.is_dir():
            return [path]
        files = list(self._files_below(path, set()))
        if not files:
            self.report(Place(path), "The directory contains no .yaml or .yml files.")
        return files

    def _files_below(self, directory: Path, visited: set[Path]) -> Iterator[Path]:
        """Yield the YAML files below `directory`, except for hidden ones.

        This does not use `Path.rglob`, which silently skips linked and unreadable directories. If a
        file were skipped, `--prune` would delete everything that it declares.
        """
        visited.add(directory.resolve())
        try:
            with os.scandir(directory) as entries:
                found = sorted((one.name, one.is_dir()) for one in entries)
        except OSError as error:
            self.report(Place(directory), f"Cannot read the directory: {error.strerror}.")
            return
        for name, is_directory in found:
            path = directory / name
            if name.startswith("."):
                continue
            if is_directory and path.resolve() not in visited:
                yield from self._files_below(path, visited)
            elif not is_directory and path.suffix in _SUFFIXES:
                yield path

    def _is_first(self, value: Value, *name: str) -> bool:
        """Return whether `value` is the first declaration of `name`. Report any duplicate."""
        first = self._declared.setdefault(name, value.place)
        if first is not value.place:
            self.report(value.place, f"The {' '.join(name)} is already declared at {first}.")
        return first is value.place

    def _tenant(self, tenant: TenantId, value: Value) -> None:
        sections = self.fields(value, settings.TENANT_SECTIONS)
        self._quotas.setdefault(tenant, None)
        if "quota" in sections and self._is_first(sections["quota"], "quota of", tenant):
            limits = self.fields(sections["quota"], settings.QUOTA)
            self._quotas[tenant] = Quota(**self._values(limits, settings.QUOTA))
        for name, user in self.entries(sections.get("users")).items():
            if self._is_first(user, "user", name):
                self._users.append(self._user(tenant, name, user))
        for name, dataset in self.entries(sections.get("datasets")).items():
            if self._is_first(dataset, "dataset", f"{tenant}.{name}"):
                self._dataset(tenant, name, dataset)
        for name, role in self.entries(sections.get("roles")).items():
            if self._is_first(role, "role", f"{tenant}.{name}"):
                self._roles.append(self._role(tenant, name, role))
        for name, view in self.entries(sections.get("views")).items():
            if self._is_first(view, "view", f"{tenant}.{name}"):
                self._view(tenant, name, view)
        for name, endpoint in self.entries(sections.get("endpoints")).items():
            self._endpoint(tenant, name, endpoint)
        for name, provider in self.entries(sections.get("providers")).items():
            self._provider(tenant, name, provider)

    def _provider(self, tenant: TenantId, name: str, value: Value) -> None:
        if not self._is_first(value, "provider", f"{tenant}.{name}"):
            return
        fields = self.fields(value, (*settings.PROVIDER, "group_roles"))
        values = self._values(fields, settings.PROVIDER)
        provider = replace(
            IdentityProvider(tenant=tenant, name=name, issuer="", audience=""), **values
        )
        group_roles: set[tuple[str, str]] = set()
        for group, roles in self.entries(fields.get("group_roles")).items():
            with self.reporting(roles.place):
                group_roles.update((group, role) for role in _names(roles))
        self._providers.append(
            replace(
                provider,
                public_keys=tuple(pem.strip() for pem in provider.public_keys),
                default_roles=sorted_roles(provider.default_roles),
                group_roles=tuple(sorted(group_roles)),
            )
        )

    def _role(self, tenant: TenantId, name: str, value: Value) -> Role:
        # `endpoints_only:` without a value is an error, because omitting the key would allow SQL.
        fields = self.fields(value, settings.ROLE_KEYS, with_nulls=True)
        grants = (self._grant(*entry) for entry in self.entries(fields.get("grants")).items())
        role = Role(tenant=tenant, name=name, grants=sorted_grants(grants))
        if (endpoints := fields.get("endpoints")) is not None:
            with self.reporting(endpoints.place):
                role = replace(role, endpoints=tuple(sorted(set(_names(endpoints)))))
        if (only := fields.get("endpoints_only")) is not None:
            with self.reporting(only.place):
                role = replace(role, endpoints_only=parse_switch("endpoints_only", only.text()))
        return role

    def _endpoint(self, tenant: TenantId, name: str, value: Value) -> None:
        if not self._is_first(value, "endpoint", f"{tenant}.{name}"):
            return
        fields = self.fields(value, ("sql", "description", "parameters"))
        declared = self.entries(fields.pop("parameters", None))
        parameters = tuple(self._parameter(*entry) for entry in declared.items())
        if "sql" not in fields:
            self.report(value.place, "The field 'sql' is required.")
        elif "sql" in (definition := self._options(fields)):
            endpoint = Endpoint(tenant=tenant, name=name, parameters=parameters, **definition)
            self._endpoints.append(normalized(endpoint))

    def _parameter(self, name: str, value: Value) -> Parameter:
        parameter = Parameter(name=name)
        fields = self.fields(value, ("type", "default"), with_nulls=True)
        if (kind := fields.get("type")) is not None:
            with self.reporting(kind.place):
                parameter = replace(parameter, type=kind.text())
        if (default := fields.get("default")) is not None:
            with self.reporting(default.place):
                values = default.strings() if default.is_list else (default.text(),)
                parameter = replace(parameter, default=() if default.is_null else values)
        return parameter

    def _grant(self, table: str, value: Value) -> Grant:
        # A key without a value is not treated as omitted, because that would grant everything.
        fields = self.fields(value, settings.GRANT_KEYS, with_nulls=True)
        grant = Grant(table=table)
        if (where := fields.get("where")) is not None:
            with self.reporting(where.place):
                grant = replace(grant, where="" if where.is_null else where.text())
        if (columns := fields.get("columns")) is not None:
            with self.reporting(columns.place):
                grant = replace(grant, columns=_names(columns))
        masks = []
        for column, mask in self.entries(fields.get("masks")).items():
            with self.reporting(mask.place):
                masks.append(
                    Mask(column=column, expression="null" if mask.is_null else mask.text())
                )
        return replace(grant, masks=tuple(masks))

    def _view(self, tenant: TenantId, name: str, value: Value) -> None:
        sql = self.fields(value, ("sql",)).get("sql")
        if sql is None:
            self.report(value.place, "The field 'sql' is required.")
            return
        with self.reporting(sql.place):
            self._views.append(SqlView(tenant=tenant, name=name, sql=trimmed_sql(sql.text())))

    def _values(self, fields: Mapping[str, Value], known: Mapping[str, Setting]) -> dict[str, Any]:
        """Parse the `known` settings in `fields`, and return their values by record field name."""
        values = {}
        for name, value in fields.items():
            if (setting := known.get(name)) is not None:
                with self.reporting(value.place):
                    is_list = setting.type is ValueType.LIST and value.is_list
                    parsed = value.strings() if is_list else setting.parse(name, value.text())
                    values[setting.field] = parsed
        return values

    def _user(self, tenant: TenantId, name: str, value: Value) -> DeclaredUser:
        # `roles:` without a value means no roles. If it were treated as omitted, an existing user
        # would keep the current roles.
        fields = self.fields(value, (*settings.USER_KEYS, *settings.USER_ACCESS), with_nulls=True)
        references = {k: v for k, v in fields.items() if k in settings.USER_KEYS and not v.is_null}
        user = self._user_with_token(tenant, name, value, references)
        if (roles := fields.get("roles")) is not None:
            with self.reporting(roles.place):
                user = replace(user, roles=sorted_roles(_names(roles)))
        if not fields.keys() & settings.USER_ACCESS:
            return user
        claims = {}
        for claim, values in self.entries(fields.get("claims")).items():
            with self.reporting(values.place):
                if values.is_null:
                    raise ConfigError("The claim has no value. Give it a value, or remove it.")
                claims[claim] = values.strings() if values.is_list else (values.text(),)
        return replace(user, claims=sorted_claims(claims))

    def _user_with_token(
        self, tenant: TenantId, name: str, value: Value, references: Mapping[str, Value]
    ) -> DeclaredUser:
        if len(references) > 1:
            self.report(value.place, "Set either token_env or token_file, but not both.")
        for kind, reference in references.items():
            with self.reporting(reference.place):
                token = _read_token(kind, reference)
                record = User.with_token(name, tenant, token)
                return DeclaredUser(record=record, token=token, is_token_managed=True)
        if (saved := self._saved_users.get((tenant, name))) is not None:
            return DeclaredUser(record=saved)
        token = new_token()
        return DeclaredUser(record=User.with_token(name, tenant, token), token=token)

    def _dataset(self, tenant: TenantId, name: str, value: Value) -> None:
        fields = self.fields(value, (*settings.DATASET_SECTIONS, *settings.DATASET))
        values = self._values(fields, settings.DATASET)
        if "spread" in values:  # A `Dataset` cannot tell an explicit `together` from the default.
            with self.reporting(fields["spread"].place):
                spread, key = values.pop("spread"), values.get("distribute_by", "")
                check_spread(DatasetId(tenant, name), key, spread)
                values["spread"] = spread
        columns = self.entries(fields.get("column_descriptions")).items()
        described = self._options({column: text for column, text in columns if not text.is_null})
        values["column_descriptions"] = column_descriptions(described.items())
        rollups = tuple(
            self._rollup(*entry) for entry in self.entries(fields.get("rollups")).items()
        )
        fallback = self._fallback(fields["fallback"]) if "fallback" in fields else None
        if "source" not in fields:
            self.report(value.place, "The field 'source' is required.")
        elif (source := self._source(fields["source"])) is not None:
            dataset = Dataset(tenant=tenant, name=name, source=source, **values)
            self._datasets.append(replace(dataset, rollups=rollups, fallback=fallback))

    def _rollup(self, name: str, value: Value) -> Rollup:
        lists = self._values(self.fields(value, settings.ROLLUP), settings.ROLLUP)
        return Rollup(
            name=name, dimensions=lists.get("dimensions", ()), measures=lists.get("measures", ())
        )

    def _fallback(self, value: Value) -> FallbackSpec | None:
        fields = self.fields(value, (*settings.FALLBACK, *FALLBACK_OPTIONS))
        values = self._values(fields, settings.FALLBACK)
        options = self._options({k: v for k, v in fields.items() if k in FALLBACK_OPTIONS})
        if "engine" not in fields:
            self.report(value.place, "The field 'engine' is required.")
        if "engine" not in values:
            return None
        return FallbackSpec(options=tuple(sorted(options.items())), **values)

    def _options(self, fields: Mapping[str, Value]) -> dict[str, str]:
        options = {}
        for name, value in fields.items():
            with self.reporting(value.place):
                options[name] = value.text()
        return options

    def _source(self, value: Value) -> SourceSpec | None:
        fields = self.fields(value, None)
        named = fields.pop("connector", None)
        if named is None:
            installed = ", ".join(connector_names())
            self.report(value.place, f"The field 'connector' is required. Use one of {installed}.")
            return None
        try:
            connector = load_connector(named.text())
        except ConfigError as error:
            self.report(named.place, error)
            return None
        return self._source_of(connector, value.place, fields)

    def _source_of(
        self, connector: Connector, place: Place, fields: Mapping[str, Value]
    ) -> SourceSpec:
        options = self._options(fields)
        known = {option.name: option for option in connector.options}
        for name, text in options.items():
            if name not in known:
                with self.reporting(fields[name].place):
                    connector.check_option_names([base_name(name)])
            elif known[name].is_path and text and "://" not in text and not text.startswith("/"):
                options[name] = str(_beside(place.file, text))
        with self.reporting(place):
            check_required(connector, options)
        return SourceSpec(connector=connector.name, options=tuple(sorted(options.items())))


def _names(value: Value) -> tuple[str, ...]:
    """Return the names in a list or a comma-separated string. A null is an empty list."""
    if value.is_null:
        return ()
    return value.strings() if value.is_list else parse_names(value.text())


def _beside(file: Path, path: str) -> Path:
    """Resolve `path` against the directory of `file`, and return an absolute path."""
    return Path(os.path.normpath(file.absolute().parent / path))


def _read_token(kind: str, reference: Value) -> str:
    """Return the token that the field `token_env` or `token_file` refers to.

    Raises:
        ConfigError: If the token is missing or too short. The message never contains the token.
    """
    name = reference.text()
    if kind == "token_file":
        token = read_file_text(str(_beside(reference.place.file, name)), "the token")
    elif not _VARIABLE.fullmatch(name):
        raise ConfigError(
            "token_env must be the upper-case name of an environment variable that holds the "
            "token, not the token itself."
        )
    elif not (token := os.environ.get(name, "").strip()):
        raise ConfigError(f"The environment variable {name} is not set.")
    if not _TOKEN.fullmatch(token):
        # The cluster stores a fast, unsalted hash, which protects only random tokens.
        raise ConfigError(
            f"A token must consist of at least {MIN_TOKEN_LENGTH} random ASCII characters without "
            "spaces. Generate one with `openssl rand -hex 24`."
        )
    return token
