-- Only a superuser's subscription counts, because any other would have to authenticate with a password.
SELECT min(s.subconninfo) FROM pg_subscription AS s
  JOIN pg_database AS d ON d.oid = s.subdbid AND d.datname = current_database()
  JOIN pg_roles AS r ON r.oid = s.subowner AND r.rolsuper
 WHERE s.subname = 'coldfront_' || $1
