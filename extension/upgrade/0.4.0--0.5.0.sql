-- These statements adapt the objects of 0.4.0. The installation script of 0.5.0 runs after them. An update from an
-- earlier release runs them too, so they must tolerate missing objects.

-- The archiver no longer writes or removes files itself.
DROP FUNCTION IF EXISTS coldfront._fetch_arrow(text, int), coldfront._attempt_join(bigint),
                        coldfront._cold_expiry(text, text), coldfront._next_token(text);
