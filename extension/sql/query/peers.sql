SELECT p.node, p.sign,
       p.is_gone OR EXISTS (SELECT FROM coldfront.silent_peers AS s WHERE (s.node, s.sign) = (p.node, p.sign)),
       (SELECT max(a.xmin::text::bigint) FROM coldfront.claim_acks AS a WHERE a.ticket = $1 AND a.node = -p.node)
  FROM coldfront._mesh_peers() AS p
