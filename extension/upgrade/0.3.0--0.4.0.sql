-- These statements adapt the objects of 0.3.0. The installation script of 0.4.0 runs after them.

DROP FUNCTION IF EXISTS coldfront._before_detach(regclass);

-- An update from an older release has just changed the registry, and a table with pending trigger events
-- cannot be altered.
SET CONSTRAINTS coldfront.publish_relation IMMEDIATE;
SET CONSTRAINTS coldfront.publish_relation DEFERRED;
