-- These statements adapt the objects of 0.5.0. The installation script of 0.6.0 runs after them. An update from an
-- earlier release runs them too, so they must tolerate missing objects.

DROP FUNCTION IF EXISTS coldfront._require_exporting(bigint);
