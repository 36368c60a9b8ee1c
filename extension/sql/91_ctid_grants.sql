-- Every query that uses the ctid of a real table calls these.
GRANT EXECUTE ON FUNCTION coldfront._shown_ctid, coldfront._checked_ctid TO PUBLIC;
