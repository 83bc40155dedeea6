package publish

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgtype"

	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
)

// publishColumns are the parameters of leat_core.write_messages. A column is nil
// if no message uses it.
type publishColumns struct {
	routes
	channel               domain.ChannelID
	singleTarget          domain.ChannelID // the sole target of all messages, sent instead of per-message routes; 0 if there is none
	amqp, refusePerQueue  bool
	requestNumbers        []int32
	keys                  []string
	payloads              [][]byte
	contentTypes          pgtype.FlatArray[pgtype.Text]
	headers               pgtype.FlatArray[pgtype.Text]
	priorities            []int16
	delays, ttls          pgtype.FlatArray[pgtype.Interval]
	dueTimes, expiryTimes pgtype.FlatArray[pgtype.Timestamptz]
	dedupIDs, actors      pgtype.FlatArray[pgtype.Text]
	expectedVersions      pgtype.FlatArray[pgtype.Int8]
	expectedKeyVersions   pgtype.FlatArray[pgtype.Text]
	expectedBases         pgtype.FlatArray[pgtype.Text]
	eventData             pgtype.FlatArray[pgtype.Text] // further data for each message's event, such as its causes
	causes                [][]domain.MessageID
	latestCause           domain.MessageID
}

func newPublishColumns(jobs []*publishJob) *publishColumns {
	n := 0
	for _, p := range jobs {
		n += len(p.pendingIndexes)
	}
	c := &publishColumns{
		requestNumbers: make([]int32, 0, n),
		routes:         routes{table: jobs[0].table},
		channel:        jobs[0].channel.ID,
		amqp:           jobs[0].viaAMQP,
		refusePerQueue: jobs[0].refusesPerQueue(),
		keys:           make([]string, 0, n),
		payloads:       make([][]byte, 0, n),
	}
	if c.table != nil {
		c.copies = make([]route, 0, n)
	}
	request := int32(0)
	for _, p := range jobs {
		for _, to := range p.copies {
			to.messageIndex += len(c.keys)
			c.copies = append(c.copies, to)
		}
		if p.expectedVersions != "" {
			setCell(&c.expectedKeyVersions, n, len(c.keys), stmt.Text(p.expectedVersions))
		}
		request++
		for _, i := range p.pendingIndexes {
			if p.allowPartial {
				request++
			}
			if causes := p.messages[i].CausedBy; len(causes) > 0 {
				c.addCauses(n, len(c.keys), causes)
			} else if p.defaultCause != 0 {
				c.addCauses(n, len(c.keys), []domain.MessageID{p.defaultCause})
			}
			if p.withCancel && p.messages[i].DedupID != "" {
				c.addEventData(n, len(c.keys), `"withCancel":true`)
			}
			c.add(n, request, p.actor, &p.messages[i])
		}
	}
	if jobs[0].channel.Exchange && c.hasSingleTarget() {
		c.singleTarget = c.copies[0].Target
		c.copies = nil
	}
	return c
}

// hasSingleTarget reports whether each message has one copy, under its own key, and all in the same channel.
func (c *publishColumns) hasSingleTarget() bool {
	if len(c.copies) == 0 || len(c.copies) != len(c.keys) {
		return false
	}
	for i, to := range c.copies {
		if to.messageIndex != i || to.Target != c.copies[0].Target || to.Key != c.keys[i] {
			return false
		}
	}
	return true
}

// add appends a message. n is the length of the columns.
func (c *publishColumns) add(n int, request int32, actor string, m *Message) {
	i := len(c.requestNumbers)
	c.requestNumbers = append(c.requestNumbers, request)
	c.keys = append(c.keys, m.RoutingKey)
	payload := m.Payload
	if payload == nil {
		payload = []byte{} // nil would become null
	}
	c.payloads = append(c.payloads, payload)
	if m.ContentType != "" && m.ContentType != JSON {
		setCell(&c.contentTypes, n, i, stmt.Text(m.ContentType))
	}
	if len(m.Headers) > 0 {
		setCell(&c.headers, n, i, stmt.Text(string(m.Headers)))
	}
	if m.Priority != 0 {
		setCell(&c.priorities, n, i, int16(m.Priority))
	}
	if m.Delay > 0 {
		setCell(&c.delays, n, i, stmt.Interval(m.Delay))
	}
	if m.TTL > 0 {
		setCell(&c.ttls, n, i, stmt.Interval(m.TTL))
	}
	if !m.DeliverAt.IsZero() {
		setCell(&c.dueTimes, n, i, timestamptzOf(m.DeliverAt))
	}
	if !m.ExpiresAt.IsZero() {
		setCell(&c.expiryTimes, n, i, timestamptzOf(m.ExpiresAt))
	}
	if m.DedupID != "" {
		setCell(&c.dedupIDs, n, i, stmt.Text(m.DedupID))
	}
	if m.ExpectedVersion != nil {
		setCell(&c.expectedVersions, n, i, pgtype.Int8{Int64: *m.ExpectedVersion, Valid: true})
	}
	if basis := m.basisArray(); basis != "" {
		setCell(&c.expectedBases, n, i, stmt.Text(basis))
	}
	if actor != "" {
		setCell(&c.actors, n, i, stmt.Text(actor))
	}
	if !m.CalledAt.IsZero() {
		c.addCall(n, i, actor, m)
	}
}

// addEventData adds a member to the JSON data of message i in a batch of n messages.
func (c *publishColumns) addEventData(n, i int, member string) {
	start := "{"
	if earlier := getCell(c.eventData, i); earlier.Valid {
		start = strings.TrimSuffix(earlier.String, "}") + ","
	}
	setCell(&c.eventData, n, i, stmt.Text(start+member+"}"))
}

// setCell stores element i of a column, and allocates the column on first use. The other elements are null or 0.
func setCell[S ~[]T, T any](column *S, n, i int, value T) {
	if *column == nil {
		*column = make(S, n)
	}
	(*column)[i] = value
}

// getCell reads a column that may be null.
func getCell[S ~[]T, T any](column S, i int) (value T) {
	if column != nil {
		value = column[i]
	}
	return value
}

func timestamptzOf(t time.Time) pgtype.Timestamptz { return pgtype.Timestamptz{Time: t, Valid: true} }

func (c *publishColumns) args(way lockWaitMode) []any {
	var (
		version             pgtype.Int8
		msgIndexes, targets []int32
		keys                []string
	)
	if c.table != nil {
		version = pgtype.Int8{Int64: c.table.Version, Valid: true}
	}
	slices.SortFunc(c.copies, func(a, b route) int { return cmp.Or(cmp.Compare(a.Target, b.Target), a.messageIndex-b.messageIndex) })
	for i, to := range c.copies {
		setCell(&msgIndexes, len(c.copies), i, int32(to.messageIndex+1))
		setCell(&targets, len(c.copies), i, int32(to.Target))
		setCell(&keys, len(c.copies), i, to.Key)
	}
	return []any{
		int32(c.channel), way.waitForever, c.keys, c.payloads, c.actors, c.headers, c.contentTypes, c.priorities, c.dueTimes, c.expiryTimes, c.dedupIDs,
		c.delays, c.ttls, c.requestNumbers, way.streamLockTimeout.Milliseconds(), version, msgIndexes, targets, keys, c.expectedVersions, c.expectedKeyVersions, c.amqp, c.refusePerQueue,
		pgtype.Int4{Int32: int32(c.singleTarget), Valid: c.singleTarget != 0},
		c.eventData, int64(c.latestCause), c.expectedBases,
	}
}
