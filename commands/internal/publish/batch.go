package publish

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"

	"leat/commands/internal/batch"
	"leat/commands/internal/deliver"
	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
	"leat/eventstore/pgsession"
	"leat/eventstore/priority"
)

const publishSQL = `-- commands.publish
select record_send(` + writeMessagesCall + `)`

const writeMessagesCall = `leat_core.write_messages(
    channel => $1,
    wait => $2,
    routing_keys => $3,
    payloads => $4,
    actors => $5,
    headers => $6,
    content_types => $7,
    priorities => $8,
    due_ats => $9,
    expires_ats => $10,
    dedup_ids => $11,
    delays => $12,
    ttls => $13,
    requests => $14,
    timeout_ms => $15,
    version => $16,
    msg_indexes => $17,
    channels => $18,
    keys => $19,
    expected => $20,
    unchanged => $21,
    oversized => $22,
    separately => $23,
    sole => $24,
    extras => $25::text[]::jsonb[], -- pgx sends text[] in the binary format, which costs half as much
    latest_cause => $26,
    bases => $27,
    drained => $28,
    consumer => $29,
    lease => $30)`

// publishJob is a submission in a batch, with the results for its pending messages.
type publishJob struct {
	*submission
	routes
	messageResults []messageResult
	routesStale    bool // the database found the broker's routes, or its cached channel, to be stale
}

func (p *publishJob) Size() (items, weight int) {
	return p.pendingCount, p.approxBytes + approxRouteBytes*len(p.copies)
}

// lockWaitMode says how a batch waits for other transactions.
type lockWaitMode struct {
	waitForever       bool          // wait for every lock, as long as it takes
	streamLockTimeout time.Duration // unless waitForever: how long to wait for other publishes to the same stream
}

func (pub *Publisher) newCoalescer(parallel, maxItems int, timeout time.Duration) *batch.Coalescer[*publishJob] {
	var saturated atomic.Bool
	way := lockWaitMode{streamLockTimeout: timeout}
	return &batch.Coalescer[*publishJob]{
		Parallel:  parallel,
		MinItems:  batch.MinItems,
		MaxItems:  maxItems,
		MaxWeight: batch.MaxBytes,
		Run:       func(jobs []*publishJob) error { return pub.commit(jobs, way, &saturated) },
		Separable: batch.Separable,
		Detach:    (*publishJob).detach,
		Start:     pub.env.Workers.Run,
		Channel:   func(p *publishJob) int { return int(p.channel.ID) },
		Saturated: saturated.Load,
	}
}

// commit stores a batch in one transaction. It records whether the broker is saturated when the database responds, because
// afterwards the consumers that the batch wakes would make an idle broker look so.
func (pub *Publisher) commit(jobs []*publishJob, way lockWaitMode, saturated *atomic.Bool) error {
	// Sort by channel, so that concurrent batches take their locks in the same order.
	slices.SortStableFunc(jobs, func(a, b *publishJob) int { return cmp.Compare(a.channel.ID, b.channel.ID) })
	var (
		writes       []*batchWrite
		reservations []*deliver.Reservation
	)
	for len(jobs) > 0 {
		n := 1
		for n < len(jobs) && jobs[n].channel.ID == jobs[0].channel.ID && jobs[n].table == jobs[0].table &&
			jobs[n].viaAMQP == jobs[0].viaAMQP && jobs[n].refusesPerQueue() == jobs[0].refusesPerQueue() {
			n++
		}
		w := newBatchWrite(jobs[:n])
		w.reserveConsumer(pub.deliverer, len(writes) == 0)
		if w.reservation != nil {
			reservations = append(reservations, w.reservation)
		}
		writes = append(writes, w)
		jobs = jobs[n:]
	}
	statements := writeStatements(writes, way)
	last := &statements[len(statements)-1]
	*last = last.Then(func() error {
		saturated.Store(priority.Saturated())
		return nil
	})
	err := pub.deliverer.CommitPublish(reservations, statements)
	for _, w := range writes {
		if err == nil && !w.result.directDelivery.Valid {
			pub.wakeConsumers(w.jobs...)
		}
	}
	return err
}

// batchWrite is one call of leat_core.write_messages, for submissions that share their channel and their routing table.
type batchWrite struct {
	jobs        []*publishJob
	columns     *publishColumns
	reservation *deliver.Reservation // the waiting consumer to deliver to directly; nil if there is none
	result      writeResult
}

func newBatchWrite(jobs []*publishJob) *batchWrite {
	return &batchWrite{jobs: jobs, columns: newPublishColumns(jobs)}
}

// publishStatement stores the pending messages of submissions that share their channel and their routing table.
func publishStatement(jobs []*publishJob, way lockWaitMode) stmt.Statement {
	return newBatchWrite(jobs).statement(way)
}

func (x *batchWrite) statement(way lockWaitMode) stmt.Statement {
	to := x.reservation.Recipient()
	args := append(x.columns.args(way), to.ClaimedUpTo, to.Consumer, to.Lease)
	return stmt.Record(publishSQL, args, x.result.fields()...).Then(x.distributeResult)
}

// distributeResult gives each job, and the reserved consumer, its part of the result.
func (x *batchWrite) distributeResult() error {
	responses, err := x.result.messageResults(len(x.columns.keys))
	if err != nil {
		return err
	}
	for _, job := range x.jobs {
		n := len(job.pendingIndexes)
		job.messageResults = responses[:n:n]
		responses = responses[n:]
		job.routesStale = x.result.routesStale
	}
	x.assignDirectDelivery()
	return nil
}

// writeResult is the result of leat_core.write_messages (SQL type leat.written).
type writeResult struct {
	ids                                pgtype.FlatArray[int64]
	statuses                           []string
	offsets                            pgtype.FlatArray[pgtype.Int8]
	statusDetails                      pgtype.FlatArray[pgtype.Text]
	copyMessageIndexes, copyChannelIDs pgtype.FlatArray[int32]
	copyDeadLettered                   []bool
	targetIDs                          pgtype.FlatArray[int32] // target channel IDs, in ascending order
	targetNames                        pgtype.FlatArray[string]
	routesStale                        bool
	versions                           pgtype.FlatArray[pgtype.Int8]
	copyIDs                            pgtype.FlatArray[int64] // ID of each message's copy, if there is a single target

	directDelivery          pgtype.Int8 // null: the messages were not delivered at once
	deliveredAt, leaseUntil pgtype.Timestamptz
	priority                pgtype.Int2
	headers                 [][]byte
}

// fields returns the targets for the fields of leat.written.
func (w *writeResult) fields() []any {
	return []any{
		&w.ids, &w.statuses, &w.offsets, &w.statusDetails, &w.copyMessageIndexes, &w.copyChannelIDs, &w.copyDeadLettered, &w.targetIDs,
		&w.targetNames, &w.routesStale, &w.versions, &w.copyIDs, &w.directDelivery, &w.deliveredAt, &w.leaseUntil, &w.priority, &w.headers,
	}
}

// messageResults unpacks the arrays into one result per message.
func (w *writeResult) messageResults(messages int) ([]messageResult, error) {
	responses := make([]messageResult, messages)
	for i := range responses {
		a := &responses[i]
		a.id = domain.MessageID(getCell(w.ids, i))
		if offset := getCell(w.offsets, i); offset.Valid {
			a.offset = new(domain.Offset(offset.Int64))
		}
		a.status = cmp.Or(publishStatus(getCell(w.statuses, i)), stored)
		a.version = getCell(w.versions, i).Int64
		a.publishedAt = w.deliveredAt.Time
		if note := getCell(w.statusDetails, i); a.status != duplicate {
			a.refusingQueueOrKey = note.String
		} else if note.Valid {
			var first []struct {
				Target       string
				Dead         bool
				OtherContent bool // marks the duplicate itself, and is no arrival
			}
			if err := json.Unmarshal([]byte(note.String), &first); err != nil {
				return nil, fmt.Errorf("read the outcome of message %d: %w", a.id, err)
			}
			for _, arrival := range first {
				if arrival.OtherContent {
					a.otherContent = true
				} else {
					a.recordArrival(routedCopy{channelName: arrival.Target, deadLettered: arrival.Dead})
				}
			}
		}
	}
	if w.copyIDs != nil {
		only := []routedCopy{{channelID: domain.ChannelID(w.targetIDs[0]), channelName: w.targetNames[0]}}
		for i := range responses {
			responses[i].routedTo = only
		}
	}
	for i, n := range w.copyMessageIndexes {
		to := routedCopy{channelID: domain.ChannelID(w.copyChannelIDs[i]), deadLettered: getCell(w.copyDeadLettered, i)}
		if at, copied := slices.BinarySearch(w.targetIDs, w.copyChannelIDs[i]); copied {
			to.channelName = w.targetNames[at]
		}
		responses[n-1].recordArrival(to)
	}
	return responses, nil
}

// recordArrival records that a copy reached a channel, or that the message itself did if the channel's name is empty.
func (a *messageResult) recordArrival(to routedCopy) {
	if to.channelName == "" {
		a.deadLettered = to.deadLettered
	} else {
		a.routedTo = append(a.routedTo, to)
	}
}

// publishError converts a database error. After a lost connection, it says whether the messages may have been stored.
func publishError(err error) error {
	e, ok := errors.AsType[*domain.Error](err)
	if !ok || e.Code != domain.DatabaseUnavailable {
		return err
	}
	said := *e
	switch pg, _ := errors.AsType[*pgconn.PgError](e.Cause); {
	case e.Uncertain:
		said.Message = "The connection to the database was lost; it is not known whether the messages were stored. " +
			"Publish again with the same dedupId to be safe."
	case pg != nil && strings.HasPrefix(pg.Code, "53"), pgsession.ReadOnly(e.Cause): // the message names the cause
		said.Message += " Nothing was stored."
	default:
		said.Message = "The database cannot be reached; nothing was stored."
	}
	return &said
}
