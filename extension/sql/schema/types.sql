-- Types and domains.

-- Overloads that differ only in their argument names, or in optional arguments, would be ambiguous. One of them
-- therefore declares an argument of this type: PostgreSQL prefers text, and chooses it only if the other does not fit
-- the call.
DO $$
BEGIN
    IF pg_catalog.to_regtype('coldfront.overload_text') IS NULL THEN
        CREATE DOMAIN coldfront.overload_text AS pg_catalog.text;
    END IF;
END
$$;

-- The lake stores a domain over char(n) with its padding, unlike char(n) itself, so the delta of an earlier release
-- needs a domain for it too.
DO $$
BEGIN
    IF pg_catalog.to_regtype('coldfront.padded_char') IS NULL THEN
        CREATE DOMAIN coldfront.padded_char AS pg_catalog.bpchar;
    END IF;
END
$$;

DO $$
BEGIN
    IF pg_catalog.to_regtype('coldfront._obstacle') IS NULL THEN
        CREATE TYPE coldfront._obstacle AS (state text, problem text, hint text);
    END IF;
END
$$;
