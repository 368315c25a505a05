"""`accel://user:token@host:port/`: a DB-API driver, a SQLAlchemy dialect, Superset's engine spec.

This also runs beside Superset's old pins (integrations/superset), so it does without pandas and
sqlglot, and without what pyarrow 18 or SQLAlchemy 1.4 lack.
"""
