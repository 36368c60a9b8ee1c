# Extends compose.yml to three servers that write to one lake:
#   docker compose -f docker/compose.yml -f docker/compose.three.yml up --build --wait
#   psql postgres://postgres:postgres@127.0.0.1:5433/app      # the second; 5434 is the third
services:
  postgres:
    command:
      - postgres
      - -cshared_preload_libraries=coldfront
      - -cwal_level=logical
      - -ccoldfront.warehouse=lake
      - -ccoldfront.lakekeeper_endpoint=http://seaweedfs:8181
      - -ccoldfront.engine_metrics_listen=127.0.0.1:9187
      - -ccoldfront.supervise=engine,archiver,compactor
      - -ccoldfront.config_file=/etc/coldfront/compose.toml
      - -ccoldfront.loopback_dsn=host=/var/run/postgresql dbname=app user=postgres
      - -ccoldfront.node=1

  second: &other
    image: coldfront
    depends_on: {postgres: {condition: service_healthy}}
    command:
      - postgres
      - -cshared_preload_libraries=coldfront
      - -cwal_level=logical
      - -ccoldfront.warehouse=lake
      - -ccoldfront.lakekeeper_endpoint=http://seaweedfs:8181
      - -ccoldfront.loopback_dsn=host=/var/run/postgresql dbname=app user=postgres
      - -ccoldfront.node=2
    environment: {POSTGRES_PASSWORD: postgres, POSTGRES_DB: app}
    volumes: ["second:/var/lib/postgresql"]
    ports: ["127.0.0.1:5433:5432"]
    stop_grace_period: 1m

  third:
    <<: *other
    command:
      - postgres
      - -cshared_preload_libraries=coldfront
      - -cwal_level=logical
      - -ccoldfront.warehouse=lake
      - -ccoldfront.lakekeeper_endpoint=http://seaweedfs:8181
      - -ccoldfront.loopback_dsn=host=/var/run/postgresql dbname=app user=postgres
      - -ccoldfront.node=3
    volumes: ["third:/var/lib/postgresql"]
    ports: ["127.0.0.1:5434:5432"]

  # Joins each server to the others; joining again does nothing.
  mesh:
    image: coldfront
    depends_on: {postgres: {condition: service_healthy}, second: {condition: service_healthy}, third: {condition: service_healthy}}
    environment: {PGPASSWORD: postgres}
    entrypoint: ["bash", "-euc"]
    command:
      - |
        for server in postgres second third; do
            psql -X -v ON_ERROR_STOP=1 -h $$server -U postgres app <<'SQL'
        SELECT coldfront.mesh_join(name, format('host=%s dbname=app user=postgres password=postgres', name))
          FROM (VALUES ('postgres'), ('second'), ('third')) AS servers (name);
        SQL
        done

  # `up --wait` treats a container's exit as a failure unless another service depends on its completion.
  prometheus:
    depends_on: {mesh: {condition: service_completed_successfully}}

volumes:
  second:
  third:
