# Adds a Trino coordinator and two workers to compose.yml. docs/guides/publishing.md shows how to create the views.
#   docker compose -f docker/compose.yml -f docker/compose.trino.yml up --build --wait
#   docker compose -f docker/compose.yml -f docker/compose.trino.yml exec trino trino
# The catalog files are those that coldfront.trino_setup() returns for that server.
x-node: &node
  image: trinodb/trino:434
  restart: unless-stopped
  depends_on: {postgres: {condition: service_started}, seaweedfs: {condition: service_healthy}}
  environment:
    POSTGRES_HOST: postgres
    POSTGRES_USER: postgres
    POSTGRES_PASSWORD: postgres
    S3_ACCESS_KEY: coldfront
    S3_SECRET_KEY: change-this-key
    CATALOG_ID: coldfront
    CATALOG_SECRET: change-this-key

services:
  trino:
    <<: *node
    configs:
      - {source: coordinator, target: /etc/trino/config.properties}
      - {source: lake, target: /etc/trino/catalog/lake.properties}
      - {source: postgres, target: /etc/trino/catalog/postgres.properties}
    ports: ["127.0.0.1:8080:8080"]

  trino-worker:
    <<: *node
    deploy: {replicas: 2}
    configs:
      - {source: worker, target: /etc/trino/config.properties}
      - {source: lake, target: /etc/trino/catalog/lake.properties}
      - {source: postgres, target: /etc/trino/catalog/postgres.properties}

configs:
  coordinator:
    content: |
      coordinator=true
      node-scheduler.include-coordinator=false
      discovery.uri=http://trino:8080
  worker:
    content: |
      coordinator=false
      discovery.uri=http://trino:8080
  lake:
    content: |
      connector.name=iceberg
      iceberg.security=READ_ONLY
      iceberg.catalog.type=rest
      iceberg.rest-catalog.uri=http://seaweedfs:8181
      iceberg.rest-catalog.warehouse=lake
      iceberg.rest-catalog.security=OAUTH2
      iceberg.rest-catalog.oauth2.credential=$${ENV:CATALOG_ID}:$${ENV:CATALOG_SECRET}
      fs.hadoop.enabled=false
      fs.native-s3.enabled=true
      s3.endpoint=http://seaweedfs:8333
      s3.region=us-east-1
      s3.path-style-access=true
      s3.aws-access-key=$${ENV:S3_ACCESS_KEY}
      s3.aws-secret-key=$${ENV:S3_SECRET_KEY}
  postgres:
    content: |
      connector.name=postgresql
      connection-url=jdbc:postgresql://$${ENV:POSTGRES_HOST}:5432/app
      connection-user=$${ENV:POSTGRES_USER}
      connection-password=$${ENV:POSTGRES_PASSWORD}
      postgresql.array-mapping=AS_ARRAY
      decimal-mapping=ALLOW_OVERFLOW
      decimal-default-scale=18
      decimal-rounding-mode=HALF_UP
      unsupported-type-handling=CONVERT_TO_VARCHAR
