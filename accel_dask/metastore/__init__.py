"""The metastore, which is etcd. `connect` opens it, and `base` defines its interface."""
