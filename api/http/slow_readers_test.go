package httpapi_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	httpapi "leat/api/http"
	"leat/eventstore/domain"
	"leat/queries"
)

// backlogMessages of 4 KB are more than the buffers of a connection hold.
const backlogMessages = 2000

// backlog declares the stream s with messages of many keys, and the point p at its beginning.
func (s site) backlog(partitions int) {
	s.t.Helper()
	s.declare("s", `{"kind":"stream"}`)
	s.sql(fmt.Sprintf(`
		select count(leat.publish('s', '"' || repeat('x', 4000) || '"', routing_key => (n %% 64)::text)) from generate_series(1, %d) n`, backlogMessages))
	s.must(http.StatusCreated, http.MethodPut, pointP, fmt.Sprintf(`{"from":"earliest","partitions":%d}`, partitions))
}

// message returns the next message of an NDJSON or SSE response.
func (l *lines) message() (m api.StreamMessage) {
	l.t.Helper()
	for {
		if line := l.line(); strings.Contains(line, `"messageId"`) {
			require.NoError(l.t, json.Unmarshal([]byte(strings.TrimPrefix(line, "data: ")), &m))
			return m
		}
	}
}

// A member whose write is blocked hands partitions over, and gets little more of them. Together, the members miss nothing.
func TestBlockedMemberHandsOver_Long(t *testing.T) {
	t.Parallel()
	for _, accept := range []string{"application/x-ndjson", "text/event-stream"} {
		t.Run(accept, func(t *testing.T) {
			t.Parallel()
			s := setup(t)
			s.backlog(2)
			first := faked{site: s}.open("/v1/streams/s/subscribe?point=p&member=first", accept)
			firstMessage := first.message()
			second := faked{site: s}.open("/v1/streams/s/subscribe?point=p&member=second", accept)
			second.deadline.Reset(timeout / 2) // before the first member is cut off
			m := second.message()
			moved := m.Lease.Partition
			require.Equal(t, "first", read[api.Point](s.must(http.StatusOK, http.MethodGet, pointP, "")).Partitions[1-moved].Member)

			// The keys repeat, so each partition has one of the last 64 messages.
			const lastRound = backlogMessages - 64
			seen := map[domain.Offset]bool{}
			for ; m.Offset < lastRound; m = second.message() {
				seen[m.Offset] = true
			}
			stale := 0
			for m = firstMessage; m.Offset < lastRound; m = first.message() {
				if m.Lease.Partition == moved {
					stale++
					continue
				}
				require.False(t, seen[m.Offset], "offset %d", m.Offset)
				seen[m.Offset] = true
			}
			require.Len(t, seen, lastRound)
			if runtime.GOOS == "linux" {
				require.Less(t, stale, 100, "the buffers held more than 800 KB")
			}
		})
	}
}

// A reader that has lost its point while its write was blocked gets the error without the rest of its batch.
func TestBlockedReaderLearnsOfATakeover_Long(t *testing.T) {
	t.Parallel()
	s := setupFake(t, httpapi.Config{Stuck: time.Hour})
	const messages = 400
	for range messages {
		s.stream.Publish(`"` + strings.Repeat("x", 50_000) + `"`)
	}
	first := s.open("/v1/streams/s/subscribe?point=p&from=earliest", "")
	first.message()
	s.open("/v1/streams/s/subscribe?point=p", "")
	tick := time.NewTicker(20 * time.Millisecond) // the pace of the slow reader
	defer tick.Stop()
	got := 0
	for ; !strings.Contains(first.line(), `"code":"point_taken"`); got++ {
		<-tick.C
	}
	require.Less(t, got, messages-1)
}

// Commits at another broker count as progress of a reader that does not read from its socket. Without them it is cut off,
// whatever the other members commit.
func TestCommitsKeepABlockedReader_Long(t *testing.T) {
	t.Parallel()
	const stuck = 3 * time.Second
	other := setup(t)
	other.backlog(1)
	other.sql(`select leat_core.join_point('s', 'p', 1, 'earliest', 0, null, null, 'test', 'committing', 'broker', '1 h')`)
	blocked := func(member string) faked {
		s := setupFake(t, httpapi.Config{Stuck: stuck, Queries: queries.New(other.pool)})
		for range 400 {
			s.stream.Publish(`"` + strings.Repeat("x", 50_000) + `"`)
		}
		s.open("/v1/streams/s/subscribe?point=p&from=earliest&member="+member, "")
		return s
	}
	committing := blocked("committing")
	frozen := blocked("frozen")

	tick := time.NewTicker(stuck / 20)
	defer tick.Stop()
	for offset, began := 0, time.Now(); time.Since(began) < 3*stuck || frozen.stream.Subscribers() > 0; offset++ {
		require.Less(t, time.Since(began), timeout, "the frozen reader was not cut off")
		other.must(http.StatusOK, http.MethodPost, pointP+"/commit", fmt.Sprintf(`{"offset":%d}`, offset))
		<-tick.C
	}
	require.Equal(t, 1, committing.stream.Subscribers())
	require.Eventually(t, func() bool { return committing.stream.Subscribers() == 0 }, timeout, 10*time.Millisecond, "it has stopped committing")
}
