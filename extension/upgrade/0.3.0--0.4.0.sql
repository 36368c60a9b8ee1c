-- These statements adapt the objects of 0.3.0. The installation script of 0.4.0 runs after them.

DROP FUNCTION IF EXISTS coldfront._before_detach(regclass);
