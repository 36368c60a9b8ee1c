#!/usr/bin/env bash
# Installs the programs that `make clients` runs. They have their own environment, because dbt pins many packages.
set -euo pipefail
# shellcheck source=ops/dev/env.sh
source "$(dirname "$0")/env.sh"
need_deps

[ -x "$LOCAL/clients/bin/pip" ] || "$LOCAL/venv/bin/python" -m venv "$LOCAL/clients"
"$LOCAL/clients/bin/pip" --disable-pip-version-check install --quiet --only-binary :all: \
    dbt-core==1.11.16 dbt-postgres==1.11.0 pandas==3.1.2 sqlalchemy==2.1.10 alembic==1.20.1 django==5.2.20 'psycopg[binary]==3.3.11'
