"""The state store: etcd. Entry: `connect`; what a store must do: `base`."""
