#!/usr/bin/env bash
# Installs the programs that `make clients` runs. They have their own environment, because dbt pins many packages.
set -euo pipefail
# shellcheck source=ops/dev/env.sh
source "$(dirname "$0")/env.sh"
need_deps

[ -x "$LOCAL/clients/bin/pip" ] || "$LOCAL/venv/bin/python" -m venv "$LOCAL/clients"
"$LOCAL/clients/bin/pip" --disable-pip-version-check install --quiet --only-binary :all: \
    dbt-core==1.11.16 dbt-postgres==1.11.0 pandas==3.1.2 sqlalchemy==2.1.10 alembic==1.20.1 django==5.2.20 'psycopg[binary]==3.3.11'

# Without its background worker, pg_partman consists of SQL scripts, so Debian's package for any major version will do.
add_partman() {
    local from=$LOCAL/partman package
    package=$(apt-cache search --names-only '^postgresql-[0-9]+-partman$' | awk 'END { print $1 }')
    mkdir -p "$from"
    (cd "$from" && apt-get download -qq "$package" && dpkg-deb --extract ./*.deb .)
    cp "$from"/usr/share/postgresql/*/extension/pg_partman* "$extensions"
}
extensions=$("$PG_HOME/bin/pg_config" --sharedir)/extension
[ -f "$extensions/pg_partman.control" ] || add_partman
