SELECT EXISTS (SELECT FROM pg_catalog.pg_constraint
                WHERE conrelid OPERATOR(pg_catalog.=) $1
                  AND pg_catalog.strpos(pg_catalog.pg_get_constraintdef(oid), 'ROW(''unchecked ')
                      OPERATOR(pg_catalog.>) 0)
