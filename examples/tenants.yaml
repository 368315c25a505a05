# yaml-language-server: $schema=../docs/assets/tenants.schema.json
#
# Two tenants, with a dataset for each kind of source. Replace the locations with your own, and run:
#
#     export DASHBOARD_TOKEN=$(openssl rand -hex 24)
#     accel-dask diff -f examples/tenants.yaml
#     accel-dask apply -f examples/tenants.yaml
#
# docs/how-to/keep-configuration-in-git.md explains the format.

# Keys that start with "x-" are ignored, so they can define settings that several datasets share.
x-nightly: &nightly
  poll: 10m
  epoch_set: nightly      # These datasets switch to new snapshots together.
  retain_epochs: 1

tenants:
  acme:
    quota:                # Omitted limits have their defaults; see docs/reference/quota.md.
      memory_bytes_per_host: 4GiB
      executor_memory_bytes: 1GiB
      concurrency: 8
      deadline_ms: 30s

    users:
      dashboard:
        token_env: DASHBOARD_TOKEN
        roles: [reader]   # The built-in role that reads all of the tenant's data.
      ann:                # Issue her token with `accel-dask user rotate-token ann`.
        roles: [shop]
        claims:
          shop: 7

    roles:
      shop:
        grants:
          orders:
            where: shop_id = claim('shop')
            columns: [day, city, shop_id, amount]
            masks:
              amount: round(amount)
          revenue:

    views:
      revenue:
        sql: SELECT day, city, sum(amount) AS revenue FROM orders GROUP BY day, city

    datasets:
      orders:
        <<: *nightly
        source:
          connector: iceberg
          catalog_uri: https://catalog.example.com
          table: sales.orders
          catalog.token_env: ACCEL_SOURCE_CATALOG_TOKEN
        columns: [day, city, shop_id, amount]
        row_filter: day >= DATE '2024-01-01'
        sort_by: [day]
        spread: spread
        replicas: 2
        rollups:
          monthly:
            dimensions:
              - date_trunc('month', day)
              - city
            measures:
              - count(*)
              - sum(amount)
        fallback:
          engine: postgresql
          policy: on_breach
          uri: postgresql://warehouse.example.com:5432/sales
          table: public.orders
          user: accel
          password_env: ACCEL_ENGINE_WAREHOUSE

      shops:
        <<: *nightly
        source:
          connector: engine
          uri: postgresql://reader@db.example.com/shop
          table: public.shops
          password_file: /run/secrets/shop-password
        spread: everywhere

  web:
    users:
      analyst:
        roles: [reader]
    datasets:
      visits:
        source:
          connector: parquet
          path: s3://lake/visits
        poll: 1m
        max_staleness: 2m
        cold: allow       # Older shards are read from the object store if they do not fit.
        pin_where: day >= '2025-01-01'
