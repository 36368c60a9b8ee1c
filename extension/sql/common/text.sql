-- Formats the text of messages and hints.

CREATE OR REPLACE FUNCTION coldfront._one_line(p_text text) RETURNS text
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT regexp_replace(p_text, '[\x01-\x1f\x7f-\x9f\u2028\u2029]+', ' ', 'g');
$$;

CREATE OR REPLACE FUNCTION coldfront._shell_quote(p_text text) RETURNS text
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT '''' || replace(p_text, '''', '''\''''') || '''';
$$;
