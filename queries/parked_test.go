package queries_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
	"leat/queries"
)

// parkingStream declares a stream with points that park a message in the queue "parked" at its first failure.
func (b bench) parkingStream(name string, points ...string) {
	b.t.Helper()
	b.declare(name, commands.ChannelSpec{Kind: spec.Stream})
	b.declare("parked", commands.ChannelSpec{})
	for _, point := range points {
		b.exec(fmt.Sprintf(`select leat.create_point('%s', '%s')`, name, point))
		require.NoError(b.t, b.broker.AlterPoint(b.t.Context(), "test", name, point, commands.PointPatch{MaxAttempts: new(1), ParkIn: new("parked")}))
	}
}

// park resets a point to an offset, and lets it park the message there. It returns the ID of the copy.
func (b bench) park(stream, point string, offset int) domain.MessageID {
	b.t.Helper()
	b.exec(fmt.Sprintf(`select leat_core.reset_point('%s', '%s', 'offset', %d, null, null, 'test')`, stream, point, offset))
	outcome, err := b.broker.FailPoint(b.t.Context(), "test", stream, point, domain.Offset(offset), "no such date")
	require.NoError(b.t, err)
	require.Equal(b.t, "parked", outcome)
	return domain.MessageID(number(b.t, b.pool, `select message_ids[1] from leat.events where origin_ids is not null order by position desc limit 1`))
}

// requireParked requires that each way to trace a message shows exactly these parked copies.
func (b bench) requireParked(id domain.MessageID, copies ...domain.MessageID) {
	b.t.Helper()
	ctx, family := b.t.Context(), b.lineage(id)
	require.False(b.t, family.Truncated)
	var (
		own              queries.Member
		traced, inFlow   []domain.MessageID
		positions, paged []domain.Position
	)
	for _, m := range family.Members {
		if m.ID == id {
			own = m
		} else if m.ParentID == id && m.Channel == "parked" {
			traced = append(traced, m.ID)
			require.Equal(b.t, family.Members, b.lineage(m.ID).Members)
		}
	}
	require.Equal(b.t, copies, traced)

	flow, err := b.Flow(ctx, id, queries.FlowFilter{Scope: queries.FlowDescendants})
	require.NoError(b.t, err)
	for _, m := range flow.Messages {
		if m.Channel == "parked" {
			inFlow = append(inFlow, m.ID)
		}
	}
	require.Equal(b.t, copies, inFlow)

	for _, e := range own.Events {
		positions = append(positions, e.Position)
	}
	for f := (queries.HistoryFilter{Limit: 1}); len(paged) == 0 || f.Cursor != ""; {
		var page queries.History
		page, f.Cursor, err = b.History(ctx, id, f)
		require.NoError(b.t, err)
		paged = append(paged, page.Events[0].Position)
	}
	require.Equal(b.t, positions, paged)
}

// A stream's message can be parked at any time, and more than once.
func TestG6Parked_Long(t *testing.T) {
	t.Parallel()
	b := setupOn(t, dbtest.New(t))
	b.parkingStream("scans", "tracking", "billing")
	b.parkingStream("audit", "tracking")
	b.exec(`select leat.declare_link('scans', 'audit')`)
	scans := b.publish("scans", numbered(20)...)
	audit := b.lineage(scans[0]).Members[1].ID
	var ofScan, ofAudit []domain.MessageID
	check := func() {
		t.Helper()
		require.Len(t, b.lineage(scans[1]).Members, 2)
		b.requireParked(audit, ofAudit...)
		b.requireParked(scans[2], ofScan...)
		b.requireSameReplay(b.loadPage(scans, 1<<20), scans)
	}
	parkAgain := func() {
		t.Helper()
		ofScan = append(ofScan, b.park("scans", "tracking", 2), b.park("scans", "billing", 2))
		ofAudit = append(ofAudit, b.park("audit", "tracking", 0))
		b.park("scans", "tracking", 3)
		check()
	}
	parkAgain()
	for _, distance := range []int{16_380, 100_000} { // the first straddles the limit of the nearby events
		b.exec(fmt.Sprintf(`select setval('leat.position_seq', %d + %d)`, scans[2], distance))
		parkAgain()
	}
	b.closePartitions()

	// A partition ends between the event that parks a message and the one that has its copy.
	b.exec(`select setval('leat.position_seq', min(high) - 3), leat.make_partitions() from leat.partitions where high > leat_core.settled_position()`)
	b.exec(`select leat.fail_point('scans', 'tracking', 4, 'no such date')`)
	straddling := number(t, b.pool, `select e.message_ids[1] from leat.events e join leat.partitions p on p.low = e.position where e.origin_ids is not null`)
	b.closePartitions()
	b.requireParked(scans[4], domain.MessageID(straddling))
	parkAgain()

	// Retention keeps the events of messages in use, but not those of the points.
	b.closePartitions()
	dropped, err := (&eventstore.Retention{Store: eventstore.New(b.pool), Age: time.Nanosecond}).Drop(t.Context())
	require.NoError(t, err)
	require.Greater(t, dropped, domain.Position(ofScan[len(ofScan)-1]))
	check()

	_, err = b.broker.AlterChannel(t.Context(), "test", "scans", commands.PolicyPatch{Retention: commands.RetentionPatch{Messages: new(int64(1))}})
	require.NoError(t, err)
	b.exec(`select leat_core.trim_streams(100)`)
	require.EqualValues(t, "trimmed", b.lineage(scans[2]).Members[0].State)
	b.requireParked(scans[2], ofScan...)
}

// The parking of a message in a linked stream is found, also after more events of the points than the search reads.
func TestG6Parked(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.parkingStream("scans", "tracking")
	b.declare("hooks", commands.ChannelSpec{})
	b.exec(`select leat.declare_link('scans', 'hooks')`)
	scans := b.publish("scans", numbered(2)...)
	b.requireParked(scans[0], b.park("scans", "tracking", 0))
	require.NoError(t, b.broker.AlterPoint(t.Context(), "test", "scans", "tracking", commands.PointPatch{MaxAttempts: new(150)}))
	b.exec(`select leat.fail_point('scans', 'tracking', 1, 'no such date') from generate_series(1, 150)`)
	b.requireParked(scans[1], domain.MessageID(number(t, b.pool, `select max(message_id) from leat.poll('parked', 2)`)))
}

// The trace of a message in a linked stream does not read the events of the later ones. If the points fail too often for
// that, it reads only those nearby.
func TestG6Parked_Cost(t *testing.T) { // not parallel: it counts what the database reads
	m := setupOn(t, dbtest.New(t)).newMeter()
	b := setupOn(t, m.pool)
	b.parkingStream("scans", "tracking")
	b.declare("hooks", commands.ChannelSpec{})
	b.exec(`select leat.declare_link('scans', 'hooks')`)
	first := b.publish("scans", numbered(3)...)
	b.ack("hooks", b.poll("hooks", 3)) // the search for a waiting copy's events has a cost of its own
	published := len(first)
	grow := func(messages, parkings int) {
		for range messages / 100 {
			b.exec(`select leat.publish('scans', '{}') from generate_series(1, 100)`)
		}
		b.park("scans", "tracking", published)
		b.exec(fmt.Sprintf(`select leat.fail_point('scans', 'tracking', %d + i, 'no such date') from generate_series(1, %d - 1) i`, published, parkings))
		published += messages
		b.exec(`analyze leat.events`)
	}
	cost := func(id domain.MessageID, members int) (c dbtest.Cost) {
		for range 2 { // the first run also plans
			_, blocks := m.measure(t, func() {
				l, err := m.Lineage(t.Context(), id, queries.LineageFilter{})
				require.NoError(t, err)
				require.Len(t, l.Members, members)
			})
			c.Blocks = int(blocks)
		}
		t.Logf("%d blocks after %d messages", c.Blocks, published)
		return c
	}
	grow(500, 2)
	b.park("scans", "tracking", 1)
	neverParked, parked := cost(first[0], 2), cost(first[1], 3)
	grow(4500, 18)
	b.park("scans", "tracking", 2)
	dbtest.RequireFlat(t, "a message that was never parked", neverParked, cost(first[0], 2))
	dbtest.RequireFlat(t, "a parked message", parked, cost(first[1], 3))
	dbtest.RequireFlat(t, "a message that was parked late", parked, cost(first[2], 3))

	grow(200, 100)
	amongFailures := cost(first[1], 3)
	for range 50 {
		published += len(b.publish("scans", numbered(1000)...))
	}
	grow(1000, 1000)
	dbtest.RequireFlat(t, "a message among many failures", amongFailures, cost(first[1], 3))
}

// A trace does not open the later partitions for the younger messages that were parked or republished there.
func TestG6LaterPartitions_Cost(t *testing.T) { // not parallel: it counts what the database reads
	m := setupOn(t, dbtest.New(t)).newMeter()
	b := setupOn(t, m.pool)
	b.parkingStream("scans", "tracking")
	b.declare("hooks", commands.ChannelSpec{})
	b.exec(`select leat.declare_link('scans', 'hooks')`)
	var scans []domain.MessageID
	blocksAfter := func(partitions int) int64 {
		for range partitions {
			scans = append(scans, b.publish("scans", numbered(1)...)...)
			newest := scans[len(scans)-1]
			b.exec(`select setval('leat.position_seq', last_value + 20000) from leat.position_seq`)
			b.park("scans", "tracking", len(scans)-1)
			b.copies("republish", "scans", "", []original{{id: newest, origin: newest}}, "hooks")
			b.ack("parked", b.poll("parked", 1))
			b.closePartitions()
		}
		read := func() {
			h, _, err := m.History(t.Context(), scans[0], queries.HistoryFilter{})
			require.NoError(t, err)
			require.Len(t, h.Events, 4)
		}
		read() // the first run also plans
		_, blocks := m.measure(t, read)
		return blocks
	}
	require.InDelta(t, blocksAfter(3), blocksAfter(27), 26, "less than a block for each added message")
}
