"""The etcd implementation of the metastore, and an embedded etcd server. Start with `store`."""
