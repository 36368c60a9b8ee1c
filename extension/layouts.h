/* The offsets of the members that the extension uses in structs for which pgrx has no bindings. build.rs turns them into
 * constants, and each copy of such a struct is compared with them during the build. */
#include "postgres.h"

/* The members of Port that need these libraries come after those that are copied. */
#undef USE_OPENSSL
#undef ENABLE_GSS

#include "access/gin_private.h"
#include "access/timeline.h"
#include "catalog/pg_publication.h"
#include "catalog/pg_subscription.h"
#include "commands/copyfrom_internal.h"
#include "libpq/libpq.h"
#include "utils/attoptcache.h"
#include "utils/timeout.h"

#define OFFSET(type, member) static const size_t OFFSET_##type##_##member = offsetof(type, member)
#define SIZE(type) static const size_t BYTES_##type = sizeof(type)

OFFSET(AttributeOpts, n_distinct);
OFFSET(AttributeOpts, n_distinct_inherited);
OFFSET(ClientConnectionInfo, authn_id);
OFFSET(ClientConnectionInfo, auth_method);
OFFSET(CopyFromStateData, rel);
OFFSET(CopyFromStateData, cur_relname);
OFFSET(CopyFromStateData, cur_lineno);
OFFSET(CopyFromStateData, relname_only);
OFFSET(CopyFromStateData, in_functions);
OFFSET(Port, user_name);
OFFSET(Port, application_name);
OFFSET(PQcommMethods, comm_reset);
OFFSET(PQcommMethods, flush);
OFFSET(PQcommMethods, putmessage);
OFFSET(PublicationActions, pubinsert);
OFFSET(PublicationActions, pubupdate);
OFFSET(PublicationActions, pubdelete);
OFFSET(PublicationDesc, pubactions);
OFFSET(Subscription, oid);
OFFSET(TimeLineHistoryEntry, tli);
OFFSET(TimeLineHistoryEntry, end);

SIZE(GinState);
SIZE(PublicationDesc);

static const int VALUE_STATEMENT_TIMEOUT = STATEMENT_TIMEOUT;
