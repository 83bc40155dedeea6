package replication

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"
)

// publicationStateSQL checks the publication. Brokers of several versions may share it, so
// additional columns are allowed. Its version changes with every change, even if an
// operator has undone the change.
const publicationStateSQL = `-- replication.publicationState
select case
           when p.oid is null then 'there is none'
           when p.puballtables then 'it is for all tables'
           when p.rel is null then 'the table leat.events is not in it'
           when not p.pubinsert or p.pubupdate or p.pubdelete or p.pubtruncate then
               'it publishes ' || coalesce(nullif(concat_ws(', ', case when p.pubinsert then 'insert' end, case when p.pubupdate then 'update' end,
                   case when p.pubdelete then 'delete' end, case when p.pubtruncate then 'truncate' end), ''), 'nothing')
               || ' instead of insert'
           when not p.pubviaroot then 'publish_via_partition_root is false'
           when p.filter is distinct from '(stream_offset IS NOT NULL)' then 'its row filter is ' || coalesce(p.filter, 'missing')
           when p.lacks <> '' then 'its list of columns lacks ' || p.lacks
           else ''
       end as fault,
       concat_ws(':', p.oid, p.version, p.rel, p.rel_version) as version
from (select) o
left join (
    select p.*,
           p.xmin as version,
           r.oid as rel,
           r.xmin as rel_version,
           pg_catalog.pg_get_expr(r.prqual, r.prrelid) as filter,
           pg_catalog.array_to_string(array(
               select n.name
               from unnest('{position,at,stream_offset,channel_id,routing_key,content_type,headers,message_ids,origin_ids,data,payload}'::text[]) n (name)
               where not exists (
                   select
                   from pg_catalog.pg_attribute a
                   where a.attrelid = r.prrelid and a.attname = n.name and a.attnum = any (r.prattrs::pg_catalog.int2[]))), ', ') as lacks
    from pg_catalog.pg_publication p
    left join pg_catalog.pg_publication_rel r on r.prpubid = p.oid and r.prrelid = 'leat.events'::pg_catalog.regclass
    where p.pubname = 'leat_streams'
) p on true`

const makePublicationSQL = `-- replication.makePublication
select leat_core.make_publication('%s')`

// publicationState is the result of the check.
type publicationState struct {
	misconfiguration string // "": the publication is right
	version          string // "": there is no publication
}

// ensurePublication makes sure that the publication is right, and returns its version. It recreates the publication if an
// operator has dropped or altered it.
func (s *walSession) ensurePublication(ctx context.Context) (version string, err error) {
	was, err := s.queryPublication(ctx)
	if err != nil || was.misconfiguration == "" {
		return was.version, err
	}
	seen, _, _ := strings.Cut(was.version, ":")
	if _, err := s.conn.Exec(ctx, fmt.Sprintf(makePublicationSQL, seen)).ReadAll(); err != nil {
		return "", err
	}
	if was.version != "" {
		s.tail.cfg.Logger.Warn("the publication was altered, and is recreated", "publication", publicationName, "fault", was.misconfiguration)
	}
	now, err := s.queryPublication(ctx)
	if err == nil && now.misconfiguration != "" {
		err = now.alteredError()
	}
	return now.version, err
}

// queryPublication checks the publication over the replication connection, before replication starts.
func (s *walSession) queryPublication(ctx context.Context) (state publicationState, err error) {
	results, err := s.conn.Exec(ctx, publicationStateSQL).ReadAll()
	if err != nil {
		return state, err
	}
	if len(results) != 1 || len(results[0].Rows) != 1 {
		return state, errors.New("no response about the publication")
	}
	row := results[0].Rows[0]
	return publicationState{string(row[0]), string(row[1])}, nil
}

func (p publicationState) alteredError() error {
	switch {
	case p.version == "":
		return fmt.Errorf("the publication %s is gone", publicationName)
	case p.misconfiguration == "":
		return fmt.Errorf("the publication %s was altered or recreated", publicationName)
	default:
		return fmt.Errorf("the publication %s was altered: %s", publicationName, p.misconfiguration)
	}
}

// watchPublication ends the session when the publication has changed since the session began. Otherwise, the server
// might omit rows without an error.
func (s *walSession) watchPublication(ctx context.Context, end context.CancelCauseFunc) {
	ticker := time.NewTicker(s.tail.cfg.WatchEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		var now publicationState
		asking, cancel := context.WithTimeout(ctx, connectTimeout)
		err := s.tail.cfg.Pool.QueryRow(asking, publicationStateSQL).Scan(&now.misconfiguration, &now.version)
		cancel()
		switch {
		case err != nil:
			s.tail.cfg.Logger.Debug("look at the publication", "error", err) // the next poll retries
		case now.version != s.publicationVersion || now.misconfiguration != "":
			end(now.alteredError())
			return
		}
	}
}
