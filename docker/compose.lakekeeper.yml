# Extends compose.yml to use Lakekeeper instead of SeaweedFS's catalog. Set LAKEKEEPER_IMAGE to its image.
#   LAKEKEEPER_IMAGE=… docker compose -f docker/compose.yml -f docker/compose.lakekeeper.yml up --build --wait
x-lakekeeper: &lakekeeper
  image: ${LAKEKEEPER_IMAGE:?the image of Lakekeeper}
  environment:
    LAKEKEEPER__PG_DATABASE_URL_READ: postgres://postgres:postgres@lakekeeper-db:5432/postgres
    LAKEKEEPER__PG_DATABASE_URL_WRITE: postgres://postgres:postgres@lakekeeper-db:5432/postgres
    LAKEKEEPER__PG_ENCRYPTION_KEY: change-this-key

services:
  postgres:
    depends_on: {warehouse: {condition: service_completed_successfully}}
    command:
      - postgres
      - -cshared_preload_libraries=coldfront
      - -ccoldfront.warehouse=lake
      - -ccoldfront.lakekeeper_endpoint=http://lakekeeper:8181/catalog
      - -ccoldfront.engine_metrics_listen=127.0.0.1:9190
      - -ccoldfront.supervise=engine,archiver,compactor
      - -ccoldfront.config_file=/etc/coldfront/compose.toml
    # Without an identity provider Lakekeeper asks for no credentials.
    environment: {CATALOG_ID: ""}

  lakekeeper-db:
    image: postgres:18-bookworm
    environment: {POSTGRES_PASSWORD: postgres}
    volumes: ["catalog:/var/lib/postgresql"]
    healthcheck: {test: ["CMD", "pg_isready", "--host=127.0.0.1"], interval: 2s, start_period: 30s}
    restart: unless-stopped
    stop_grace_period: 1m

  lakekeeper-migrate:
    <<: *lakekeeper
    command: ["migrate"]
    depends_on: {lakekeeper-db: {condition: service_healthy}}

  lakekeeper:
    <<: *lakekeeper
    command: ["serve"]
    depends_on: {lakekeeper-migrate: {condition: service_completed_successfully}}
    healthcheck: {test: ["CMD", "/home/nonroot/lakekeeper", "healthcheck"], interval: 2s, start_period: 30s}
    restart: unless-stopped

  # These two services create the bucket and the warehouse unless they already exist.
  bucket:
    image: chrislusf/seaweedfs:4.48
    depends_on: {seaweedfs: {condition: service_healthy}}
    entrypoint: ["sh", "-euc"]
    command:
      - |
        run() { echo "$$1" | weed shell -master=seaweedfs:9333; }
        run s3.bucket.list | grep -Eq '^ *warehouse[[:space:]]' || run 's3.bucket.create -name warehouse'

  warehouse:
    image: curlimages/curl:8.15.0
    depends_on: {lakekeeper: {condition: service_healthy}, bucket: {condition: service_completed_successfully}}
    entrypoint: ["sh", "-euc"]
    command:
      - |
        post() { curl --silent --show-error --fail-with-body --json "$$2" "http://lakekeeper:8181/management/v1/$$1"; }
        if curl --silent --fail --output /dev/null 'http://lakekeeper:8181/catalog/v1/config?warehouse=lake'; then exit 0; fi
        # A repeated bootstrap is rejected. Any other problem also fails the next request.
        post bootstrap '{"accept-terms-of-use": true}' || true
        post warehouse '{"warehouse-name": "lake", "project-id": "00000000-0000-0000-0000-000000000000",
          "storage-profile": {"type": "s3", "bucket": "warehouse", "endpoint": "http://seaweedfs:8333", "region": "us-east-1",
                              "path-style-access": true, "flavor": "s3-compat", "sts-enabled": false},
          "storage-credential": {"type": "s3", "credential-type": "access-key",
                                 "access-key-id": "coldfront", "secret-access-key": "change-this-key"}}'

volumes:
  catalog:
