apiVersion: v2
name: accel-dask
description: An in-memory, read-only, multi-tenant serving layer for lakehouse tables
type: application
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.27.0-0"
