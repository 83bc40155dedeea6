package eventstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"leat/eventstore/domain"
)

// restoreCanary is what the last check has seen: a message, whose loss means that the database has been set back, and which
// copy of the log the database was.
type restoreCanary struct {
	lastSeenPosition    *domain.Position
	lastSeenPublishedAt *time.Time
	copyID              *string
	checkedAt           *time.Time // by the database's clock
	serverStartedAt     *time.Time
	began               time.Time // by the broker's clock
	endpoints           []string  // never change
}

const detectRestoreSQL = `-- eventstore.detectRestore
select coalesce(n.data ->> 'epoch', '0')::bigint,
       n.restored is true,
       coalesce((n.data #>> '{from,cluster}') <> (n.data #>> '{to,cluster}'), false),
       coalesce(w.position, $2),
       coalesce(w.at, $3),
       coalesce(n.serving::text, $4),
       statement_timestamp(),
       pg_postmaster_start_time(),
       leat_core.upcoming_partitions(),
       n.moved
from leat_core.notice_restore($1, $2, $3, $4::text::uuid, $5, $6, $7) n
left join (
    select e.position, e.at
    from (select e.position, e.at, e.kind from leat_core.active_events() e order by e.position desc limit 256) e
    where e.kind = 'message.published'
    limit 1
) w on true`

// NoticeRestore detects that the database was restored from a dump, is a copy, or went back to an earlier
// state. It then skips the positions that may have been lost, appends a log.restored event, and begins a new
// epoch of each stream. If a restore is only possible, it does the same with a log.advanced event. It also makes sure
// that all sessions see the partition that then gets the events, which may wait a second for a lock. Call it with
// starting before the first request, and then every second.
func (s *Store) NoticeRestore(ctx context.Context, starting bool) error {
	return s.detectRestore(ctx, s.pool, starting)
}

// NoticeRestoreOn detects and handles a database restore, like NoticeRestore, over the given connection. Use it for a
// new connection, which may have reached a different server.
func (s *Store) NoticeRestoreOn(ctx context.Context, conn *pgx.Conn) error {
	return s.detectRestore(ctx, conn, false)
}

// endpointsOf returns each host of a URL as host:port, without resolving its name.
func endpointsOf(config *pgconn.Config) (endpoints []string) {
	for _, f := range append([]*pgconn.FallbackConfig{{Host: config.Host, Port: config.Port}}, config.Fallbacks...) {
		endpoints = append(endpoints, net.JoinHostPort(strings.ToLower(f.Host), strconv.Itoa(int(f.Port))))
	}
	return endpoints
}

func (s *Store) detectRestore(ctx context.Context, db querier, starting bool) error {
	var (
		epoch    domain.Position
		restored bool
		cluster  bool
		next     restoreCanary
		upcoming []string
		moved    []string
	)
	began := time.Now()
	seen := cmp.Or(s.restoreCanary.Load(), &restoreCanary{})
	if next.endpoints = seen.endpoints; next.endpoints == nil {
		next.endpoints = endpointsOf(&s.pool.Config().ConnConfig.Config)
	}
	rows, err := db.Query(ctx, detectRestoreSQL,
		starting, seen.lastSeenPosition, seen.lastSeenPublishedAt, seen.copyID, seen.checkedAt, seen.serverStartedAt, next.endpoints)
	if err == nil {
		results := []any{&epoch, &restored, &cluster, &next.lastSeenPosition, &next.lastSeenPublishedAt, &next.copyID, &next.checkedAt, &next.serverStartedAt, &upcoming, &moved}
		_, err = pgx.ForEachRow(rows, results, func() error { return nil })
	}
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Code == "42501" {
		if starting {
			s.logger().Warn("the broker's role may not read the identity of the database: the broker will not notice a restore from a dump", "error", err)
		}
		return nil
	}
	if err != nil {
		return fmt.Errorf("notice a restore: %w", FromPg(err))
	}
	next.began = began
	// Checks overlap, and one that ends late must not make the broker forget a later message.
	for last := s.restoreCanary.Load(); last == nil || !last.began.After(began); last = s.restoreCanary.Load() {
		if s.restoreCanary.CompareAndSwap(last, &next) {
			break
		}
	}
	if restored {
		s.logger().Warn("this database was restored from a copy, and lacks what was written after the copy. Streams have a new epoch: "+
			"consumers that had read beyond the end of a stream get the error epoch_changed, all others continue", "epoch", epoch, "otherCluster", cluster)
	} else if epoch != 0 {
		s.logger().Info("PostgreSQL has come up without proof that it has lost nothing, as after a crash that no broker saw. "+
			"As a precaution, message IDs jump ahead and streams have a new epoch", "epoch", epoch)
	}
	if moved != nil {
		s.logger().Warn("this database has come up at a new endpoint, and counts as a copy, so mirrors and archives wait. "+
			"If only its URL has changed, or it replaces the original, run leat archive --takeover", "before", moved[0], "now", moved[1])
	}
	return s.partitionWatch.afterCheck(ctx, db, began, upcoming, epoch != 0)
}
