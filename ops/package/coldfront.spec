# RPMs for the PostgreSQL packages of PGDG. package.sh stages the files and defines the versions.
%bcond_with symbols
%global server /usr/pgsql-%{postgresql}

# The binaries are already stripped, and any change to DuckDB's extensions would invalidate their signatures.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
# libduckdb.so is private to the engine.
%global __provides_exclude_from .*
%global __requires_exclude ^libduckdb

Name: coldfront
Version: %{coldfront_version}
Release: 1
Summary: Programs for storing PostgreSQL tables in Apache Iceberg
License: PostgreSQL
Requires: ca-certificates
Requires(pre): shadow-utils

%description
This package contains the query engine, archiver, compactor and REST endpoint,
with systemd units, an example configuration and the documentation.

%package -n coldfront_%{postgresql}
Summary: PostgreSQL tables whose old rows live in Apache Iceberg
Requires: postgresql%{postgresql}-server, coldfront = %{version}-%{release}

%description -n coldfront_%{postgresql}
Stores old partitions of a table, or all of its rows, in Apache Iceberg.
This package contains the extension for PostgreSQL %{postgresql}.

%install
mkdir -p "%{buildroot}"
cp -al "%{_topdir}"/rpm/* "%{buildroot}"

%pre
# The systemd units run the archiver, the compactor and the endpoint as this user.
getent passwd _coldfront >/dev/null ||
    useradd --system --user-group --no-create-home --home-dir /nonexistent --shell /usr/sbin/nologin _coldfront

%post
[ ! -d /run/systemd/system ] || systemctl --system daemon-reload || :

%preun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
    # RPM has no purge that could disable the units later.
    for unit in coldfront-archiver coldfront-compactor coldfront-endpoint coldfront-engine; do
        if systemctl --quiet is-enabled $unit; then
            echo "coldfront: disabling $unit; after a new installation, run: systemctl enable --now $unit"
        fi
    done
    systemctl disable --now coldfront-archiver coldfront-compactor coldfront-endpoint coldfront-engine || :
fi

%postun
[ ! -d /run/systemd/system ] || systemctl --system daemon-reload || :

%post -n coldfront_%{postgresql}
[ ! -d /run/systemd/system ] || systemctl --system daemon-reload || :
if [ "$1" -gt 1 ]; then
    echo "coldfront: restart PostgreSQL %{postgresql}, then run in each database that uses it: ALTER EXTENSION coldfront UPDATE;"
fi

%postun -n coldfront_%{postgresql}
[ ! -d /run/systemd/system ] || systemctl --system daemon-reload || :

%files
%dir /etc/coldfront
%config(noreplace) /etc/coldfront/coldfront.toml
/usr/bin/coldfront-*
/usr/lib/coldfront
/usr/lib/systemd/system/coldfront-*
/usr/lib/systemd/system/patroni.service.d
%doc /usr/share/doc/coldfront
# An installation without documentation keeps this copy of the notices.
%license /usr/share/licenses/coldfront

%files -n coldfront_%{postgresql}
%{server}/bin/coldfront-*
%{server}/lib/coldfront.so
%{server}/share/coldfront
%{server}/share/extension/coldfront*
/usr/lib/systemd/system/postgresql-%{postgresql}.service.d

%if %{with symbols}
%package debuginfo
Summary: Debug symbols for coldfront
AutoReqProv: no
Requires: coldfront = %{version}-%{release}

%description debuginfo
These files add function names and line numbers to backtraces and profiles.

%files debuginfo -f %{_topdir}/programs-symbols.list

%package -n coldfront_%{postgresql}-debuginfo
Summary: Debug symbols for coldfront_%{postgresql}
AutoReqProv: no
Requires: coldfront_%{postgresql} = %{version}-%{release}

%description -n coldfront_%{postgresql}-debuginfo
These files add function names and line numbers to backtraces and profiles.

%files -n coldfront_%{postgresql}-debuginfo -f %{_topdir}/extension-symbols.list
%endif
