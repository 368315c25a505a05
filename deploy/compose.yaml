# A complete cluster on one Docker host: three masters, two workers and two gateways.
#
#     docker compose -f deploy/compose.yaml up --wait
#
# docs/how-to/deploy-with-containers.md describes the variables and the upgrade.
name: accel-dask

x-container: &container
  image: ${ACCEL_IMAGE:-accel-dask:0.1.0}
  init: true
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-settings: &settings settings:/etc/accel-dask:ro
x-sources: &sources ${ACCEL_SOURCES:-./sources}:/sources:ro
# The shard store, extracted files and uploads. ACCEL_STORAGE can name a directory of the host.
x-storage: &storage ${ACCEL_STORAGE:-storage}:/srv/accel-dask
x-check: &check {interval: 3s, timeout: 10s, retries: 3, start_period: 5m}

x-server: &server
  <<: *container
  restart: unless-stopped
  depends_on:
    init: {condition: service_completed_successfully}
  # Loaders spill large sorts to /tmp, so it is a volume on disk.
  volumes: [*settings, *sources, *storage, /tmp]

x-master: &master
  <<: *server
  command: [serve, master]
  healthcheck: {<<: *check, test: [CMD, is-ready, "8787"]}
  stop_grace_period: 1m

x-worker: &worker
  <<: *server
  command: [serve, worker]
  healthcheck: {<<: *check, test: [CMD, is-ready, "9465"]}
  # This must exceed host.shutdown_seconds plus host.drain_seconds.
  stop_grace_period: 200s
  # Shard files are stored in /dev/shm, which has only 64 MiB by default.
  shm_size: ${ACCEL_WORKER_BYTES:-4294967296}
  environment:
    ACCEL_HOST_MEMORY_BYTES: ${ACCEL_WORKER_BYTES:-4294967296}

x-gateway: &gateway
  <<: *server
  command: [serve, gateway]
  healthcheck: {<<: *check, test: [CMD, is-ready, "9464"]}
  stop_grace_period: 90s

services:
  # Writes the certificates, tokens and settings at the first start. Only this service has the
  # volume with the key of the certificate authority.
  init:
    <<: *container
    entrypoint: [sh, -ec]
    command:
      - |
        cd /var/lib/accel-dask
        test -e cluster || accel-dask cluster init cluster --shared --postgres \
            --storage /srv/accel-dask \
            --master master-1,master-2,master-3 --address ${ACCEL_ADDRESS:-localhost},gateway-1
        cp --update cluster/shared/* /etc/accel-dask
    network_mode: none
    volumes: ["authority:/var/lib/accel-dask", "settings:/etc/accel-dask"]

  master-1:
    <<: *master
    hostname: master-1
    volumes: [*settings, *sources, *storage, /tmp, "master-1:/var/lib/accel-dask"]
  master-2:
    <<: *master
    hostname: master-2
    volumes: [*settings, *sources, *storage, /tmp, "master-2:/var/lib/accel-dask"]
  master-3:
    <<: *master
    hostname: master-3
    volumes: [*settings, *sources, *storage, /tmp, "master-3:/var/lib/accel-dask"]

  worker-1:
    <<: *worker
    hostname: worker-1
  worker-2:
    <<: *worker
    hostname: worker-2

  gateway-1:
    <<: *gateway
    hostname: gateway-1
    ports:
      - "${ACCEL_LISTEN:-127.0.0.1}:31337:31337"
      - "${ACCEL_LISTEN:-127.0.0.1}:15432:15432"
      - "${ACCEL_LISTEN:-127.0.0.1}:18080:18080"
  gateway-2:
    <<: *gateway
    hostname: gateway-2
    ports:
      - "${ACCEL_LISTEN:-127.0.0.1}:31338:31337"
      - "${ACCEL_LISTEN:-127.0.0.1}:15433:15432"
      - "${ACCEL_LISTEN:-127.0.0.1}:18081:18080"

  # Runs one command, for example: docker compose run --rm admin status
  admin:
    <<: *container
    profiles: [admin]
    environment:
      ACCEL_URL: grpc+tls://gateway-1:31337
    volumes: [*settings, *sources, *storage, /tmp]

volumes:
  authority:
  settings:
  storage:
  master-1:
  master-2:
  master-3:
