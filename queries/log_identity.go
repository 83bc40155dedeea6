package queries

import (
	"context"

	"leat/eventstore"
	"leat/eventstore/domain"
)

// LogIdentity says which log the database holds.
type LogIdentity struct {
	ID   domain.LogID
	Name string
	Copy bool // the database is a copy that has not taken over from its original
}

const logIdentitySQL = `-- queries.LogIdentity
select coalesce(leat.log_id(), ''),
       coalesce((select l.name from leat.log_identity l), ''),
       exists (select from leat.home h where h.needs_takeover)`

// LogIdentity returns the ID and the name of the log.
func (q *Queries) LogIdentity(ctx context.Context) (l LogIdentity, err error) {
	err = q.pool.QueryRow(ctx, logIdentitySQL).Scan(&l.ID, &l.Name, &l.Copy)
	return l, eventstore.FromPg(err)
}
