"""Connection handling shared by the PostgreSQL and MySQL protocols: sockets, TLS and limits."""
