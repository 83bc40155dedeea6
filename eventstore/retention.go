package eventstore

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
)

// retentionWait is how long retention waits for readers of the log.
const retentionWait = 2 * time.Second

// Retention drops partitions from the beginning of the log. All events of a partition must
// be older than Age, and nothing may still need them. Many Retentions may run on one
// database.
type Retention struct {
	Store *Store
	// Age is the time for which events are kept at least. 0 keeps them for ever.
	Age time.Duration
	// Sealed keeps partitions that are not completely sealed. If the log has a seal, this
	// is always so.
	Sealed bool
	// Archived keeps partitions that are not in an archive.
	Archived bool
}

// logState is a LogState with what dropping partitions needs.
type logState struct {
	LogState
	pinnedAt Position
	now      time.Time
	chained  bool
}

const logBeginSQL = `-- eventstore.logBegin
select coalesce((select b.first_position from leat.log_begin b), 1),
       clock_timestamp(),
       leat_core.settled_position()`

// logPartitionsSQL has the partitions that have positions up to the settled position.
const logPartitionsSQL = `-- eventstore.logPartitions
with sealed as materialized (
    select (l.data ->> 'to')::bigint as to_position
    from (` + newestSealSQL + `) l
), archived as materialized (
    select range_agg(int8range((e.data ->> 'from')::bigint, (e.data ->> 'to')::bigint, '[]')) as ranges
    from leat.events e
    where e.channel_id is null
      and e.message_ids is not null
      and e.kind = 'log.archived'
)
select p.name,
       p.low,
       p.high,
       pg_total_relation_size(p.oid),
       c.reltuples::bigint,
       (select e.at from leat.events e where e.position >= p.low and e.position < p.high order by e.position limit 1),
       (select e.at from leat.events e where e.position >= p.low and e.position < p.high order by e.position desc limit 1),
       r.last <= $1,
       s.to_position is not null,
       coalesce(r.last <= s.to_position, false),
       case when r.last <= s.to_position then ` + digestSQL + ` end,
       coalesce(a.ranges @> int8range(p.low, p.high), false)
from leat.partitions p
join pg_catalog.pg_class c on c.oid = p.oid
cross join lateral (select p.high - 1 as last) r
cross join archived a
left join sealed s on true
where p.low <= $1 + 1
order by p.low`

const logPinsSQL = `-- eventstore.logPins
select p.what,
       coalesce(p.channel, ''),
       p.pin
from leat_core.log_pins() p
order by p.pin`

// State is LogState with the settings of this retention.
func (r *Retention) State(ctx context.Context) (LogState, error) { return r.Store.LogState(ctx, r) }

// LogState returns the partitions of the log, and what keeps each of them under the
// settings of a retention.
func (s *Store) LogState(ctx context.Context, r *Retention) (LogState, error) {
	state, err := s.logState(ctx, r)
	return state.LogState, err
}

func (s *Store) logState(ctx context.Context, r *Retention) (state logState, err error) {
	var pins []LogPin
	err = pgx.BeginFunc(ctx, s.pool, func(tx pgx.Tx) error {
		if err := tx.QueryRow(ctx, logBeginSQL).Scan(&state.Begin, &state.now, &state.pinnedAt); err != nil {
			return err
		}
		rows, err := tx.Query(ctx, logPinsSQL) // after pinnedAt was read
		if err != nil {
			return err
		}
		if pins, err = pgx.CollectRows(rows, pgx.RowToStructByPos[LogPin]); err != nil {
			return err
		}
		if _, err := tx.Exec(ctx, logSettingsSQL); err != nil {
			return err
		}
		if rows, err = tx.Query(ctx, logPartitionsSQL, state.pinnedAt); err != nil {
			return err
		}
		state.Partitions, err = pgx.CollectRows(rows, func(row pgx.CollectableRow) (p LogPartition, err error) {
			err = row.Scan(&p.Name, &p.Low, &p.High, &p.Bytes, &p.Events, &p.FirstAt, &p.LastAt, &p.Settled, &state.chained, &p.Sealed, &p.Digest, &p.Archived)
			return p, err
		})
		return err
	})
	if err != nil {
		return state, fmt.Errorf("look at the partitions of the log: %w", FromPg(err))
	}
	for i := range state.Partitions {
		r.pin(&state, &state.Partitions[i], pins)
	}
	return state, nil
}

// pin notes what keeps a partition.
func (r *Retention) pin(state *logState, p *LogPartition, pins []LogPin) {
	add := func(pinned bool, what string) {
		if pinned {
			p.Pins = append(p.Pins, LogPin{What: what, Position: p.Low})
		}
	}
	add(!p.Settled, "open")
	add(r.Age <= 0 || (p.LastAt != nil && state.now.Sub(*p.LastAt) < r.Age), "young")
	add((r.Sealed || state.chained) && !p.Sealed, "unsealed")
	add(r.Archived && !p.Archived, "unarchived")
	for _, pin := range pins {
		if pin.Position < p.High {
			p.Pins = append(p.Pins, pin)
		}
	}
}

const renewCheckpointSQL = `-- eventstore.renewCheckpoint
select leat_core.checkpoint(0)`

// Drop drops the partitions that nothing needs, and answers the last position that it
// dropped. It answers 0 if it dropped nothing. It drops only the beginning of the log: a
// partition that is kept keeps all later partitions. Call it every minute.
func (r *Retention) Drop(ctx context.Context) (Position, error) {
	if r.Age <= 0 {
		return 0, nil
	}
	state, err := r.Store.logState(ctx, r)
	if err != nil {
		return 0, err
	}
	if n, _ := r.droppable(&state, "checkpoint"); n > 0 && pinnedBy(&state.Partitions[n-1], "checkpoint") {
		if _, err := r.Store.pool.Exec(ctx, renewCheckpointSQL); err != nil {
			return 0, fmt.Errorf("renew the checkpoint of the queue views: %w", FromPg(err))
		}
		if state, err = r.Store.logState(ctx, r); err != nil {
			return 0, err
		}
	}
	n, digest := r.droppable(&state)
	if n == 0 {
		return 0, nil
	}
	return r.drop(ctx, &state, n, digest)
}

func pinnedBy(p *LogPartition, what string) bool {
	return slices.ContainsFunc(p.Pins, func(pin LogPin) bool { return pin.What == what })
}

// droppable returns how many partitions can be dropped if the pins in but are ignored. The
// last of them must end at a seal, so that the chain can continue; digest is the digest
// there.
func (r *Retention) droppable(state *logState, but ...string) (n int, digest *string) {
	for i, p := range state.Partitions {
		if slices.ContainsFunc(p.Pins, func(pin LogPin) bool { return !slices.Contains(but, pin.What) }) {
			break
		}
		if p.Digest != nil || (!r.Sealed && !state.chained) {
			n, digest = i+1, p.Digest
		}
	}
	return n, digest
}

// droppedData is the part of a log.dropped event's data that leat_core.log_base does not give.
type droppedData struct {
	From   Position `json:"from"`
	To     Position `json:"to"`
	Bytes  int64    `json:"bytes"`            // bytes on disk
	Digest *string  `json:"digest,omitempty"` // digest of the chain at To
}

const logBaseSQL = `-- eventstore.logBase
select leat_core.log_base($1)
from leat_core.snapshot_catalog($1)`

const dropLogSQL = `-- eventstore.dropLog
select leat_core.drop_log($1, $2, $3, $4::jsonb || $5::jsonb)`

func (r *Retention) drop(ctx context.Context, state *logState, n int, digest *string) (Position, error) {
	data := droppedData{From: state.Begin, To: state.Partitions[n-1].High - 1, Digest: digest}
	tables := []string{"leat.events"}
	for _, p := range state.Partitions[:n] {
		data.Bytes += p.Bytes
		tables = append(tables, "leat."+p.Name)
	}
	// This comes before the lock, because it may take long. The data below the settled
	// position does not change.
	var base string
	if err := r.Store.pool.QueryRow(ctx, logBaseSQL, data.To).Scan(&base); err != nil {
		return 0, fmt.Errorf("read what leaves the log: %w", FromPg(err))
	}
	text, err := json.Marshal(data)
	if err != nil {
		return 0, err
	}
	var event *Position
	err = Exclusive(ctx, r.Store.pool, retentionWait, tables, func(tx pgx.Tx) error {
		return tx.QueryRow(ctx, dropLogSQL, data.To, state.pinnedAt, state.Begin, string(text), base).Scan(&event)
	})
	if err != nil {
		return 0, fmt.Errorf("drop partitions of the log: %w", FromPg(err))
	}
	if event == nil {
		return 0, nil
	}
	r.Store.logger().Info("old partitions have left the log", "before", data.To+1)
	return data.To, nil
}
