package deliver

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"leat/commands/internal/check"
	"leat/commands/internal/core"
	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// claimJob is a claim: one query that leases messages to several waiting polls, in order. The polls either all filter
// by the same routing keys, or all accept any message.
type claimJob struct {
	channel           core.Channel
	waiters           []*waiter
	scanStart         *scanStartIDs    // where the scan begins; nil: a full scan
	roundRobinQuantum int              // round-robin quantum: earlier waiters get at least this many messages, even if later ones get none
	expectedMessages  int              // how many messages the claim will probably find
	settledPosition   *domain.Position // if not nil, receives the position up to which the log was final before the claim
	timing            scanTiming
	handover          handover
}

// newHandover returns the claim's part in a new transaction.
func (c *claimJob) newHandover() *handover {
	c.handover.awaitWatch() // the watch of a failed transaction must not remove the record of the next one
	c.handover = handover{queue: c.channel.ID, waiters: c.waiters}
	return &c.handover
}

func (c *claimJob) isFullScan() bool { return c.scanStart == nil }

const claimedColumns = `c.request, c.delivery, c.lease_until, c.message_id, c.origin_id, c.key, c.priority, c.attempt, c.published_at,
    c.content_type, c.headers, c.payload, c.published_to, c.causes, c.probe_failed, c.mark::text, clock_timestamp(),
    coalesce((select greatest(h.restored, h.unrecorded) from leat.home h), 0)`

const claimSQL = `-- commands.claim
select ` + claimedColumns + `
from leat_core.claim($1, $2, $3, $4, $5, $6, $7, may_stay_open => false, one_per_key => $8) c`

const settledPositionSQL = `-- commands.settledPosition
select leat_core.settled_position()`

// claimRequests are the parameters of a claim that have an element for each waiter.
type claimRequests struct {
	wants     []int32
	leases    pgtype.FlatArray[pgtype.Interval]
	consumers pgtype.FlatArray[pgtype.Text]
}

func (r *claimRequests) add(waiters []*waiter) {
	for _, w := range waiters {
		w.deliveries = nil // discard the results of a rolled-back transaction
		r.wants = append(r.wants, int32(w.wantedMessages))
		r.leases = append(r.leases, w.leaseArg())
		r.consumers = append(r.consumers, w.consumerArg())
	}
}

func (w *waiter) leaseArg() pgtype.Interval {
	return pgtype.Interval{Microseconds: w.req.Lease.Microseconds(), Valid: w.req.Lease > 0}
}

func (w *waiter) consumerArg() pgtype.Text {
	return pgtype.Text{String: w.req.Consumer, Valid: w.req.Consumer != ""}
}

// statements returns the statements that deliver messages to the waiters. They omit large payloads, which
// completeDeliveries loads later.
func (c *claimJob) statements() (statements []stmt.Statement) {
	var requests claimRequests
	requests.add(c.waiters)
	var keys []string // nil becomes null, which means any key
	if c.waiters[0].hasKeyFilter() {
		keys = c.waiters[0].req.RoutingKeys
	}
	if c.settledPosition != nil {
		statements = append(statements, stmt.OneRow(settledPositionSQL, nil, c.settledPosition))
	}
	return append(statements, stmt.Statement{
		SQL:  claimSQL,
		Args: []any{c.channel.ID, requests.wants, requests.leases, requests.consumers, keys, c.scanStart.array(), c.roundRobinQuantum, c.onePerKey()},
		Read: c.scan,
	})
}

// onePerKey returns which waiters take only one message of each key, or nil if none does.
func (c *claimJob) onePerKey() (flags []bool) {
	for i, w := range c.waiters {
		if c.channel.FIFO && w.req.OnePerKey {
			if flags == nil {
				flags = make([]bool, len(c.waiters))
			}
			flags[i] = true
		}
	}
	return flags
}

// completeDeliveries completes the deliveries after the commit: it loads large payloads and, for copies, the name of the original
// channel. A message that exceeds the memory limit or cannot be read is set aside in waiter.receiptsToRelease, to be released.
//
// After an error, the polls get no messages. If the transaction did commit, its messages are redelivered when their
// leases expire.
func (c *claimJob) completeDeliveries(ctx context.Context, dl *Deliverer, err error) error {
	if err = c.handover.await(err); err != nil {
		discardDeliveries(c.waiters)
		return eventstore.FromPg(err)
	}
	err = errors.Join(c.fillPublishedTo(ctx, dl), readLargePayloads(ctx, dl.env.Pool, c.waiters))
	for _, w := range c.waiters {
		w.dropUnloadedDeliveries(err != nil)
	}
	return eventstore.FromPg(err)
}

func discardDeliveries(waiters []*waiter) {
	for _, w := range waiters {
		w.deliveries = nil
	}
}

// dropUnloadedDeliveries truncates the waiter's deliveries at the first one whose payload was not loaded. If all is true, it keeps none.
func (w *waiter) dropUnloadedDeliveries(all bool) {
	n := slices.IndexFunc(w.deliveries, func(d Delivery) bool { return all || d.Payload == nil })
	if n < 0 {
		return
	}
	w.receiptsToRelease = receiptsOf(w.deliveries[n:])
	w.deliveries = w.deliveries[:n]
	if n > 0 {
		w.wantedMessages = n // the short result must not be mistaken for an empty queue
	}
}

// fillPublishedTo fills in PublishedTo for each delivered copy, with the name of the channel that its original was
// published to.
func (c *claimJob) fillPublishedTo(ctx context.Context, dl *Deliverer) (err error) {
	for _, w := range c.waiters {
		for i := range w.deliveries {
			if d := &w.deliveries[i]; d.sourceChannelID != 0 && err == nil {
				d.PublishedTo, err = dl.env.Channels.NameOf(ctx, dl.env.Pool, d.sourceChannelID)
			}
		}
	}
	return err
}

// noHeaders are the headers of a message that has none.
var noHeaders = json.RawMessage(`{}`)

// claimedRow is a row of claimSQL: one message.
type claimedRow struct {
	waiterNumber, sourceChannelID   int32
	delivery, id, origin            int64
	leaseUntil, publishedAt, readAt time.Time // readAt is the database's clock when the row was read
	key                             string
	priority                        int16
	attempt                         int32
	contentType                     pgtype.Text
	headers                         []byte // nil: there are none, or they are loaded later along with a large payload
	payload                         []byte // nil for a large payload, which is loaded by a separate query
	causes                          []byte
	probeFailed                     pgtype.Bool
	mark                            pgtype.Text // a leat.mark
	restoreAffectedUpTo             int64       // a database restore may have lost the delivery records of messages up to this ID
}

// fields returns the targets for claimedColumns.
func (c *claimedRow) fields() []any {
	return []any{
		&c.waiterNumber, &c.delivery, &c.leaseUntil, &c.id, &c.origin, &c.key, &c.priority, &c.attempt, &c.publishedAt,
		&c.contentType, &c.headers, &c.payload, &c.sourceChannelID, &c.causes, &c.probeFailed, &c.mark, &c.readAt, &c.restoreAffectedUpTo,
	}
}

func (c *claimJob) scan(rows pgx.Rows) error {
	var row claimedRow
	_, err := pgx.ForEachRow(rows, row.fields(), func() error { return c.assign(&row) })
	return err
}

// assign gives a message to its waiter.
func (c *claimJob) assign(row *claimedRow) error {
	if row.waiterNumber < 1 || int(row.waiterNumber) > len(c.waiters) {
		return fmt.Errorf("claim from %s: request %d of %d", c.channel.Name, row.waiterNumber, len(c.waiters))
	}
	w := c.waiters[row.waiterNumber-1]
	if w.deliveries == nil {
		w.deliveries = make([]Delivery, 0, min(w.wantedMessages, c.expectedMessages+1))
		w.leaseEnd = time.Now().Add(row.leaseUntil.Sub(row.readAt))
	}
	d, err := row.toDelivery(c.channel)
	w.deliveries = append(w.deliveries, d)
	return err
}

func (c *claimedRow) toDelivery(ch core.Channel) (d Delivery, err error) {
	d = Delivery{
		Receipt:         domain.Receipt{Delivery: domain.Position(c.delivery), Message: domain.MessageID(c.id)},
		MessageID:       domain.MessageID(c.id),
		OriginMessageID: domain.MessageID(c.origin),
		Channel:         ch.Name,
		PublishedTo:     ch.Name,
		RoutingKey:      c.key,
		Payload:         c.payload,
		ContentType:     spec.ContentJSON,
		Headers:         noHeaders,
		Priority:        int(c.priority),
		Attempt:         int(c.attempt),
		Redelivered:     c.attempt > 1 || c.mark.Valid || c.id <= c.restoreAffectedUpTo,
		Interrupted:     c.mark.String == interrupted,
		ProbeFailed:     c.probeFailed.Bool,
		PublishedAt:     c.publishedAt,
		LeaseUntil:      c.leaseUntil,
	}
	if source := domain.ChannelID(c.sourceChannelID); source != ch.ID {
		d.sourceChannelID = source
	}
	if c.contentType.Valid {
		d.ContentType = c.contentType.String
	}
	if c.headers != nil {
		d.Headers = c.headers
	}
	if c.causes != nil {
		var causes []domain.MessageID // a separate variable keeps d from escaping to the heap
		err = json.Unmarshal(c.causes, &causes)
		d.CausedBy = causes
	}
	return d, err
}

// maxClaimPayloadBytes limits the total size of the large payloads that a claim loads. Each waiter's first message is always
// loaded. Small payloads add at most maxClaimMessages times 8 KiB.
const maxClaimPayloadBytes = 16 << 20

// largePayloadsSQL loads the headers and payloads that leat_core.claim omitted for large messages. $1 holds the IDs of the
// original messages. The first $2 are always loaded, and the rest only while the total payload size is within $3.
// Summing the sizes is cheap, because octet_length reads no payload from disk.
const largePayloadsSQL = `-- commands.largePayloads
select c.position, c.headers::text, c.payload
from (
    select o.n, o.position, o.headers, o.payload, sum(octet_length(o.payload)) over (order by o.n) as size
    from rows from (unnest($1::bigint[]), leat_core.contents_at($1)) with ordinality o (position, at, channel_id, content_type, headers, payload, causes, n)
    where o.at is not null
) c
where c.n <= $2 or c.size <= $3`

// readLargePayloads reads the payloads of large messages: the first message of each waiter, then
// the second of each waiter, and so on, up to maxClaimPayloadBytes. The other messages stay without a
// payload.
func readLargePayloads(ctx context.Context, db stmt.Querier, waiters []*waiter) error {
	var (
		bare    map[int64][]*Delivery // deliveries without a payload, by origin
		origins []int64               // in the order in which they are read
		first   int                   // origins[:first] covers the first message of each waiting poll
	)
	for i, more := 0, true; more; i++ {
		more = false
		for _, w := range waiters {
			if i >= len(w.deliveries) {
				continue
			}
			more = true
			d := &w.deliveries[i]
			if d.Payload != nil {
				continue
			}
			if bare == nil {
				bare = make(map[int64][]*Delivery)
			}
			origin := int64(d.OriginMessageID)
			if bare[origin] == nil {
				origins = append(origins, origin)
			}
			bare[origin] = append(bare[origin], d)
		}
		if i == 0 {
			first = len(origins)
		}
	}
	if bare == nil {
		return nil
	}
	rows, err := db.Query(ctx, largePayloadsSQL, origins, first, maxClaimPayloadBytes)
	if err != nil {
		return err
	}
	var (
		id               int64
		headers, payload []byte
	)
	_, err = pgx.ForEachRow(rows, []any{&id, &headers, &payload}, func() error {
		for _, d := range bare[id] {
			d.Payload = payload
			if headers != nil && len(d.Headers) == len(noHeaders) { // any headers that d already has include these
				d.Headers = headers
			}
		}
		payload, headers = nil, nil
		return nil
	})
	return err
}

// scanStartIDs holds the message ID at which a claim starts its scan for each priority, indexed by 9 - priority.
// Starting there skips the dead index entries of messages delivered long ago, which PostgreSQL keeps while any session
// holds an old snapshot.
type scanStartIDs [check.MaxPriority + 1]int64

// array returns the scan's start IDs as an argument for leat_core.claim.
func (b *scanStartIDs) array() []int64 {
	if b == nil {
		return nil
	}
	return b[:]
}

// scannedUpToID returns a message ID that scans have reached at some priority and all higher ones: the nonzero scan start of the
// lowest priority, or 0 if there is none. An empty scan is no proof of such progress, because the queue may have been
// paused.
func (b *scanStartIDs) scannedUpToID() int64 {
	for _, id := range slices.Backward(b[:]) {
		if id != 0 {
			return id
		}
	}
	return 0
}

// rewindTo rewinds the scan's start IDs to a message that may be ready again. Its priority is unknown, so all priorities
// are rewound.
func (b *scanStartIDs) rewindTo(message int64) {
	for rank := range b {
		b[rank] = min(b[rank], message)
	}
}

// advance advances each priority's scan start to the first message just leased at that priority. Earlier messages are
// gone or leased to another consumer. A FIFO queue has only one priority.
//
// The start is capped at the given position, up to which the log was final before the claim, because later messages may
// still be uncommitted. Otherwise a scan could miss such a message, and deliver a later one from the same publisher
// first.
func (b *scanStartIDs) advance(waiters []*waiter, fifo bool, settled domain.Position) {
	var seen scanStartIDs
	for _, w := range waiters {
		for i := range w.deliveries {
			d := &w.deliveries[i]
			rank := check.MaxPriority - d.Priority
			id := int64(d.MessageID)
			if fifo {
				rank = 0
			}
			if rank >= 0 && (seen[rank] == 0 || id < seen[rank]) { // priorities above 9 have a negative rank, and no scan start is kept for them
				seen[rank] = id
			}
		}
	}
	for rank, id := range seen {
		if id != 0 {
			b[rank] = min(id, int64(settled)+1)
		}
	}
}
