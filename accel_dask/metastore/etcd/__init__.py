"""The state store on etcd, and embedded members of it. Entry: `store`."""
