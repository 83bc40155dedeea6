package alerts

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"leat/queries"
)

type minute = queries.QueueMinute

// during repeats a minute, from newest to oldest minutes ago. The current minute is 0, and is half over.
func during(newest, oldest int, m minute) (h history) {
	if m.Acked == 0 {
		m.FailedAfterAck = m.Failed
	}
	for ago := newest; ago <= oldest; ago++ {
		m.Age = time.Duration(ago)*time.Minute + 30*time.Second
		h = append(h, m)
	}
	return h
}

func once(ago int, m minute) history { return during(ago, ago, m) }

func TestProgress(t *testing.T) {
	t.Parallel()
	const outage, notice = "LeatAttemptsFail", "LeatMessagesKeepFailing"
	retrying := func(n int64) queries.Backlog { return queries.Backlog{FailedWaiting: n, Retrying: n} }
	failed := func(n int64) minute { return minute{Failed: n, Waiting: n} }
	death := minute{Arrived: 1, Failed: 5, Died: 1}
	busy := minute{Acked: 1000, Waiting: 3}
	for name, c := range map[string]struct {
		queue   queries.Backlog
		history []history
		want    string
	}{
		"a short outage":               {retrying(30), []history{during(0, 5, failed(30))}, ""},
		"an outage":                    {retrying(30), []history{during(0, 6, failed(30))}, outage},
		"an outage in a long backoff":  {retrying(30), []history{once(50, failed(30))}, outage},
		"an outage just after an ack":  {retrying(30), []history{once(7, minute{Acked: 5, Failed: 30, FailedAfterAck: 30, Waiting: 30})}, outage},
		"an outage after a busy time":  {retrying(7), []history{during(0, 6, minute{Arrived: 1, Failed: 3, Waiting: 3}), once(7, busy)}, outage},
		"an outage that kills all":     {retrying(0), []history{during(0, 6, death)}, outage},
		"an outage with all in flight": {queries.Backlog{FailedInFlight: 30}, []history{during(0, 6, failed(30))}, outage},
		"an outage that has ended":     {retrying(29), []history{once(0, minute{Acked: 1, Failed: 9, Waiting: 29}), during(1, 9, failed(30))}, ""},
		"an outage that was purged":    {retrying(0), []history{once(0, minute{}), during(1, 9, failed(30))}, ""},
		"an outage in a paused queue":  {queries.Backlog{FailedWaiting: 30, Paused: true}, []history{during(0, 9, failed(30))}, ""},
		"an outage long ago":           {retrying(0), []history{during(20, 30, death)}, ""},
		"a failure long after a death": {retrying(1), []history{once(0, failed(1)), once(180, death)}, ""},
		"long second attempts":         {queries.Backlog{FailedInFlight: 4}, []history{once(8, failed(4))}, ""},
		"retries after a long backoff": {queries.Backlog{FailedInFlight: 4}, []history{during(30, 40, failed(4))}, outage},
		"a worker that has closed":     {queries.Backlog{FailedWaiting: 20}, []history{once(7, minute{Acked: 10, Failed: 20, FailedAfterAck: 20, Waiting: 20})}, ""},
		"failures without a backoff":   {queries.Backlog{FailedWaiting: 30}, []history{during(0, 6, failed(30))}, outage},
		"a poison message":             {retrying(1), []history{during(0, 9, failed(1))}, notice},
		"the stragglers of a batch":    {retrying(3), []history{during(0, 6, failed(3)), once(7, busy)}, notice},
		"a batch that awaits retries":  {retrying(20), []history{once(7, minute{Acked: 80, Failed: 20, FailedAfterAck: 20, Waiting: 20})}, ""},
		"the probes of a circuit":      {retrying(0), []history{during(0, 6, minute{Failed: 1, Died: 1, Recovered: 1}), once(7, death)}, notice},
		"mostly successes":             {retrying(500), []history{during(0, 30, minute{Acked: 9, Failed: 2, FailedAfterAck: 1, Waiting: 500})}, ""},
		"a poison message in a loop":   {retrying(1), []history{during(0, 30, minute{Acked: 5, Failed: 900, FailedAfterAck: 9, Waiting: 1})}, ""},
		"mostly failures":              {retrying(500), []history{during(0, 30, minute{Acked: 1, Failed: 90, Waiting: 500})}, notice},
		"all expire":                   {retrying(0), []history{during(0, 6, minute{Expired: 1})}, "LeatMessagesExpire"},
		"a burst has expired":          {retrying(0), []history{once(6, minute{Expired: 100})}, "LeatMessagesDropped"},
		"all expired long ago":         {retrying(0), []history{during(15, 30, minute{Expired: 1})}, ""},
		"a nightly job expires":        {retrying(0), []history{once(300, minute{Expired: 1}), once(1740, minute{Expired: 1})}, "LeatMessagesExpire"},
		"a few expire":                 {retrying(0), []history{during(0, 9, minute{Expired: 1, Acked: 9})}, ""},
		"most overflow":                {retrying(0), []history{once(0, minute{Overflowed: 9, Acked: 1})}, "LeatMessagesDropped"},
		"all are discarded":            {retrying(0), []history{once(0, minute{Discarded: 9})}, "LeatMessagesDropped"},
		"a consumer that filters":      {retrying(0), []history{once(0, minute{Discarded: 9, Acked: 1})}, ""},
	} {
		s := State{Queues: []queries.Backlog{c.queue}, Progress: map[string]Progress{"": slices.Concat(c.history...).progress(&c.queue, sample{})}}
		assert.Equal(t, c.want, namesOf(s.Firing("")), name)
	}
}

func TestUnsuccessfulQueues(t *testing.T) {
	t.Parallel()
	inFlight := queries.Backlog{FailedInFlight: 2}
	afterAcks := func(failed int64) history {
		return once(0, minute{Acked: 10, Failed: failed, FailedAfterAck: failed, Waiting: 2})
	}
	loop := once(0, minute{Arrived: 2, Failed: 2, Died: 2})
	for name, c := range map[string]struct {
		queue   queries.Backlog
		history history
		deaths  []queries.Death
		want    int
	}{
		"before the statistics know":  {inFlight, nil, nil, 1},
		"first retries after acks":    {inFlight, afterAcks(2), nil, 0},
		"failed retries after acks":   {inFlight, afterAcks(4), nil, 1},
		"an ack after the failures":   {inFlight, slices.Concat(afterAcks(0), once(1, minute{Failed: 9, Waiting: 2})), nil, 0},
		"idle after a later ack":      {inFlight, slices.Concat(once(15, minute{Acked: 900, Waiting: 2}), once(35, minute{Failed: 2, Waiting: 2})), nil, 0},
		"idle after a later failure":  {inFlight, once(15, minute{Acked: 900, Failed: 2, FailedAfterAck: 2, Waiting: 2}), nil, 1},
		"a paused queue":              {queries.Backlog{FailedWaiting: 2, Paused: true}, afterAcks(4), nil, 0},
		"an outage that has an alert": {inFlight, during(0, 6, minute{Failed: 2, Waiting: 2}), nil, 0},
		"a retry loop":                {queries.Backlog{ForwardsDead: true}, loop, []queries.Death{{Copies: 2}}, 1},
		"dead letters":                {queries.Backlog{}, loop, []queries.Death{{Copies: 1}, {Copies: 1}}, 0},
	} {
		s := State{Queues: []queries.Backlog{c.queue}, Progress: map[string]Progress{"": c.history.progress(&c.queue, sample{deaths: c.deaths})}}
		assert.Len(t, s.Unsuccessful(""), c.want, name)
	}
}

// In a retry loop, the statistics count a message once in each round.
func TestRetryLoopCountsMessagesOnce(t *testing.T) {
	t.Parallel()
	loop := during(0, 6, minute{Arrived: 60, Failed: 60, Died: 60})
	afterBatch := slices.Concat(loop, once(7, minute{Acked: 1000}))
	deaths := func(n int, d queries.Death) []queries.Death { return slices.Repeat([]queries.Death{d}, n) }
	for name, c := range map[string]struct {
		history history
		deaths  []queries.Death
		want    string
	}{
		"one message":                 {loop, deaths(1, queries.Death{Copies: 50}), "LeatMessagesKeepFailing"},
		"one message, and old deaths": {loop, append(deaths(5, queries.Death{Copies: 1, BeforeAck: true}), queries.Death{Copies: 9}), "LeatMessagesKeepFailing"},
		"five messages":               {loop, deaths(5, queries.Death{Copies: 10}), "LeatAttemptsFail"},
		"more than the sample holds":  {afterBatch, deaths(50, queries.Death{Copies: 1, Age: time.Hour}), "LeatAttemptsFail"},
		"the stragglers of a batch":   {afterBatch, deaths(5, queries.Death{Copies: 10, Age: time.Hour}), "LeatMessagesKeepFailing"},
		"new messages after a batch":  {afterBatch, deaths(5, queries.Death{Copies: 10, Age: time.Minute}), "LeatAttemptsFail"},
		"one message among successes": {during(0, 9, minute{Arrived: 65, Acked: 5, Failed: 60, Died: 60}), deaths(1, queries.Death{Copies: 40}), ""},
	} {
		b := queries.Backlog{ForwardsDead: true}
		s := State{Queues: []queries.Backlog{b}, Progress: map[string]Progress{"": c.history.progress(&b, sample{deaths: c.deaths})}}
		assert.Equal(t, c.want, namesOf(s.Firing("")), name)
	}
}

func TestLongWaitBlamesTheRateOnlyIfItIsTheCause(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		ready, delivered int64
		idle             time.Duration
		blamed           bool
	}{
		"at the rate":           {10, 118, 0, true},
		"too much for the rate": {1000, 5, 0, true},
		"a slow consumer":       {10, 5, 0, false},
		"a hung consumer":       {1000, 0, time.Hour, false},
	} {
		b := queries.Backlog{Ready: c.ready, Idle: &c.idle, Wait: time.Hour, Consumers: 1, DeliveryRate: 2}
		s := State{Queues: []queries.Backlog{b}, Progress: map[string]Progress{"": once(1, minute{Delivered: c.delivered}).progress(&b, sample{})}}
		assert.Equal(t, c.blamed, strings.Contains(s.Firing("")[0].Findings[0].Detail, "deliveryRate allows only 2 per second"), name)
	}
}

func TestOldDeadLetters(t *testing.T) {
	t.Parallel()
	s := State{Queues: []queries.Backlog{{Queue: "empty"}, {Queue: "new", Dead: 9000, NewDead: 1}}}
	assert.Empty(t, s.OldDeadLetters())
	s.Queues = append(s.Queues, queries.Backlog{Queue: "few", Dead: 1}, queries.Backlog{Queue: "many", Dead: 2700})
	assert.Equal(t, "queue many still has 2700 dead letters, and there are more in 1 other queue", s.OldDeadLetters())
}
