"""Settings from file and environment."""

from __future__ import annotations

from pathlib import Path

import pytest

from accel_dask.config import Settings, StoreSettings, load_settings, settings_to_toml
from accel_dask.errors import ConfigError


def test_without_a_file_the_defaults_hold() -> None:
    assert load_settings(environ={}) == Settings()


def test_settings_survive_being_written_and_read(tmp_path: Path) -> None:
    settings = Settings(store=StoreSettings(endpoints=("a:1", "b:2"), password='q"uote\\'))
    file = tmp_path / "accel.toml"
    file.write_text(settings_to_toml(settings))
    assert load_settings(file, {}) == settings


def test_the_environment_overrides_the_file(tmp_path: Path) -> None:
    file = tmp_path / "accel.toml"
    file.write_text('[store]\nendpoints = ["a:1"]\n[gateway]\nport = 1\n')
    environ = {
        "ACCEL_CONFIG": str(file),
        "ACCEL_GATEWAY_PORT": "4711",
        "ACCEL_STORE_ENDPOINTS": "b:2,c:3",
    }
    settings = load_settings(environ=environ)
    assert settings.gateway.port == 4711
    assert settings.store.endpoints == ("b:2", "c:3")


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ("[stroe]\n", "stroe"),
        ("[store]\nendpoint = 1\n", "endpoint"),
        ('[gateway]\nport = "high"\n', "port"),
        ("[store\n", "Cannot read"),
    ],
)
def test_a_bad_setting_is_named(tmp_path: Path, text: str, named: str) -> None:
    file = tmp_path / "accel.toml"
    file.write_text(text)
    with pytest.raises(ConfigError, match=named):
        load_settings(file, {})


def test_a_missing_file_is_named() -> None:
    with pytest.raises(ConfigError, match="no-such-file"):
        load_settings("no-such-file.toml", {})


@pytest.mark.parametrize(
    "origin", ["*", "https://app.example.com", "http://localhost:5173", "http://[::1]:8080"]
)
def test_origins_are_accepted_as_browsers_send_them(origin: str) -> None:
    settings = load_settings(environ={"ACCEL_GATEWAY_HTTP_ORIGINS": origin})
    assert settings.gateway.http_origins == (origin,)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("http_origins", "app.example.com"),
        ("http_origins", "https://app.example.com/"),
        ("http_origins", "https://App.example.com"),
        ("http_origins", "https://app.example.com:443"),
        ("http_origins", "https://*.example.com"),
        ("http_origins", "null"),
        ("http_max_request_bytes", "0"),
    ],
)
def test_invalid_http_settings_are_rejected(name: str, value: str) -> None:
    with pytest.raises(ConfigError, match=name):
        load_settings(environ={f"ACCEL_GATEWAY_{name.upper()}": value})
