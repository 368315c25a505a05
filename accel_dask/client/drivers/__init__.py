"""The DB-API driver, SQLAlchemy dialect and Superset engine spec for `accel://` URLs.

This package also runs with the older libraries that Superset pins (see integrations/superset). The
package must not import pandas or sqlglot, and must work with pyarrow 18 and SQLAlchemy 1.4.
"""
