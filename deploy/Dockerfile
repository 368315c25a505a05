# One image for all roles. Build it from the root of the repository, with BuildKit:
#
#     docker build -f deploy/Dockerfile -t accel-dask:0.1.0 .
#
# docs/how-to/deploy-with-containers.md describes the build arguments.

# A Debian-based image with Python 3.14 and its venv module.
ARG BASE_IMAGE=python:3.14-slim
# An image that contains /usr/local/bin/etcd. Each master runs one etcd member.
ARG ETCD_IMAGE=quay.io/coreos/etcd:v3.6.9

FROM ${ETCD_IMAGE} AS etcd

FROM ${BASE_IMAGE} AS environment
ENV PATH=/opt/accel-dask/bin:$PATH
RUN python3 -m venv /opt/accel-dask

FROM environment AS package
ARG EXTRAS=server,mysql,olap,trino
ARG PIP_NO_INDEX=false
WORKDIR /source
COPY LICENSE README.md pyproject.toml requirements.lock ./
COPY web web
COPY accel_dask accel_dask
COPY flightsql_gateway flightsql_gateway
# The dependencies are listed separately, so that a change to the code does not reinstall them.
RUN --mount=source=deploy/wheels,target=/wheels \
    pip wheel --no-cache-dir --find-links /wheels --no-deps --wheel-dir /dist . && \
    python -c "import sys, tomllib; \
project = tomllib.load(open('pyproject.toml', 'rb'))['project']; \
extras = [project['optional-dependencies'][name] for name in sys.argv[1].split(',')]; \
print(*(r for r in sum(extras, project['dependencies']) if 'accel-dask' not in r), sep='\n')" \
        "$EXTRAS" >requirements.txt

FROM environment
ARG PIP_NO_INDEX=false
COPY --from=package /source/requirements.txt /source/requirements.lock /opt/accel-dask/
RUN --mount=source=deploy/wheels,target=/wheels \
    pip install --no-cache-dir --find-links /wheels \
        --requirement /opt/accel-dask/requirements.txt \
        --constraint /opt/accel-dask/requirements.lock
# A new named volume inherits the owner of the directory on which it is mounted.
RUN useradd --uid 10001 --user-group --no-log-init --home-dir /tmp --no-create-home accel-dask && \
    install -d -o accel-dask -g accel-dask -m 0700 \
        /etc/accel-dask /srv/accel-dask /var/lib/accel-dask
COPY --from=etcd /usr/local/bin/etcd /usr/local/bin/etcd
COPY deploy/is-ready /usr/local/bin/is-ready
RUN --mount=from=package,source=/dist,target=/dist \
    pip install --no-cache-dir --no-index --no-deps /dist/*.whl && pip check

# The user is numeric so that Kubernetes can verify runAsNonRoot.
USER 10001:10001
WORKDIR /tmp
ENV ACCEL_CONFIG=/etc/accel-dask/accel.toml PYTHONUNBUFFERED=1
ENTRYPOINT ["accel-dask"]
CMD ["--help"]
