"""What the protocols of PostgreSQL and MySQL share: connections, TLS, logins and their limits."""
