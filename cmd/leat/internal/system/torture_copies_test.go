//go:build unix

package system

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// copies is what the brokers write outside the database: a mirror of the stream at NATS, and a continuous archive of the log.
type copies struct {
	*torture
	nats    *natsNodes
	archive string
}

func (t *torture) newCopies() *copies {
	c := &copies{t, startNATS(t.T, 1), filepath.Join(t.TempDir(), "archive")}
	c.nats.start(0)
	return c
}

func (c *copies) startMirror() {
	done := command(c.Context(), "", "mirror", "declare", "copy", "--stream", "events", "--to", "nats://"+c.nats.hosts()+"/EVENTS", "--url", c.clients[0].URL())
	require.Zero(c, done.Code, done.Errs)
}

// check runs after the round's own checks, which have read the stream from the log.
func (c *copies) check() {
	c.Helper()
	c.checkMirror()
	c.checkArchive()
}

// checkMirror requires each message of the stream at NATS, once and in order.
func (c *copies) checkMirror() {
	c.Helper()
	var mirror api.Mirror
	require.Eventually(c, func() bool {
		mirror, _ = bounded(c.Context(), func(ctx context.Context) (api.Mirror, error) { return c.clients[0].Mirror(ctx, "copy") })
		return mirror.Next == int64(len(c.responses.stream))
	}, timeout, 100*time.Millisecond, sight(func() string { return fmt.Sprintf("the mirror does not catch up: %+v", mirror) }))
	mirrored := c.nats.messages("EVENTS")
	if len(mirrored) != len(c.responses.stream) {
		c.violation(0, "NATS has %d messages, and the stream %d", len(mirrored), len(c.responses.stream))
	}
	for offset, m := range mirrored {
		id, stored := m.Header.Get(jetstream.MsgIDHeader), c.responses.stream[int64(offset)]
		erased := len(m.Data) == 0 && stored != "" && c.responses.sent[stored].erased
		if !strings.HasSuffix(id, fmt.Sprint(":", offset)) || string(m.Data) != stored && !erased {
			c.violation(0, "NATS has %s with the ID %s at offset %d, where the log has %s", m.Data, id, offset, stored)
		}
	}
	c.count("messages compared with their mirror", len(mirrored))
}

// awaitArchive waits until the archive has the log up to end, and all erasures.
func (c *copies) awaitArchive(end domain.Position) {
	c.Helper()
	var status api.Status
	require.Eventually(c, func() bool {
		status, _ = bounded(c.Context(), c.clients[0].Status)
		return status.Archive != nil && status.Archive.To >= end && status.Archive.PendingErasures == 0
	}, 2*timeout, 100*time.Millisecond, sight(func() string { return fmt.Sprintf("the archive does not catch up: %+v", status.Archive) }))
}

// checkArchive requires that the archive verifies, and has the events of the log without what was erased.
func (c *copies) checkArchive() {
	c.Helper()
	var (
		logged []string
		end    domain.Position
	)
	// An erasure that its client has given up would be taken over by the archiver only after many minutes.
	_, err := c.pool.Exec(c.Context(), `update leat.archive_erasures set due_at = clock_timestamp()`)
	require.NoError(c, err)
	c.awaitArchive(0)
	for e, err := range c.clients[0].StreamEvents(c.Context(), client.EventsFilter{}) {
		require.NoError(c, err)
		logged = append(logged, eventIdentity(e)+string(e.Bytes()))
		if len(e.Messages) > 0 || e.Kind == string(eventstore.MessagePublished) { // the events about the archive itself may stay behind
			end = e.Position
		}
	}
	c.awaitArchive(end)
	if done := command(c.Context(), "", "verify", "--archive", c.archive); done.Code != exitOK {
		c.violation(0, "the archive does not verify: %s%s", done.Out, done.Errs)
	}
	read, last := 0, domain.Position(0)
	require.NoError(c, archive.Search(c.Context(), c.archive, archive.Filter{To: end}, func(e *wire.Event, _ []byte) (bool, error) {
		if archived := eventIdentity(*e) + string(e.Bytes()); archived != logged[read] {
			c.violation(0, "the archive has %s, where the log has %s", archived, logged[read])
			return false, nil
		}
		read, last = read+1, e.Position
		return true, nil
	}))
	if last != end {
		c.violation(0, "the archive agrees with the log up to %d of %d", last, end)
	}
	c.count("events compared with the archive", read)
}
