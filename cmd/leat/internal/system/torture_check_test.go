//go:build unix

package system

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/projections/testdata/invariants"
)

// publication is a message that a publisher sent.
type publication struct {
	name         string // the payload, which identifies the message
	channel, key string
	outcome      outcome
	id           int64   // message id from the publish response; 0 if there was none
	offset       int64   // offset from the publish response; -1 outside of streams
	logged       int64   // position of its event; 0 if there is none
	duplicates   []int64 // the ids of the responses that called it a duplicate
	erased       bool    // an erasure of it was requested
	acks         string  // the receipt that its transaction acks; empty for a plain publish
}

type outcome int

const (
	outcomeUnclear outcome = iota // the message may or may not have been stored
	outcomeStored
	outcomeRefused // the message was definitely not stored
)

// responses records what the brokers told their clients.
type responses struct {
	mu       *sync.Mutex
	sent     map[string]*publication // published messages, by payload
	receipts map[string]bool         // receipts that consumers received
	byAMQP   map[[2]string]int       // deliveries by queue and payload, because AMQP shows no receipts
	fates    map[string]fate         // confirmed settlements, by receipt
	stream   map[int64]string        // payloads by offset, as the log has them
	erased   map[int64]*publication  // erased messages, by message id
}

func newResponses() responses {
	return responses{
		mu: &sync.Mutex{}, sent: map[string]*publication{}, receipts: map[string]bool{}, fates: map[string]fate{}, stream: map[int64]string{},
		erased: map[int64]*publication{}, byAMQP: map[[2]string]int{},
	}
}

func (a *responses) publishing(m *publication) {
	a.mu.Lock()
	defer a.mu.Unlock()
	m.offset = -1
	a.sent[m.name] = m
}

// stored records that messages were stored. Publishes through SQL have no further response data.
func (a *responses) stored(names []string, responded []api.Published) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for i, name := range names {
		m := a.sent[name]
		m.outcome = outcomeStored
		if responded != nil {
			m.id = cmp.Or(m.id, int64(responded[i].MessageID))
			if responded[i].Duplicate {
				m.duplicates = append(m.duplicates, int64(responded[i].MessageID))
			}
			if responded[i].Offset != nil {
				m.offset = int64(*responded[i].Offset)
			}
		}
	}
}

func (a *responses) unstored(names []string, certain bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, name := range names {
		if certain {
			a.sent[name].outcome = outcomeRefused
		}
	}
}

func (a *responses) publication(name string) *publication {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.sent[name]
}

// erasable picks the messages to erase now: one in 20 of those with a confirmed id.
func (a *responses) erasable() (ids []domain.MessageID) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, m := range a.sent {
		if m.id%20 == 1 && !m.erased && len(ids) < 10 {
			m.erased = true
			a.erased[m.id] = m
			ids = append(ids, domain.MessageID(m.id))
		}
	}
	return ids
}

// handed records the receipt of a delivery, and reports a violation if the same receipt was issued before.
func (a *responses) handed(t *torture, d api.Delivery) {
	a.mu.Lock()
	again := a.receipts[d.Receipt]
	a.receipts[d.Receipt] = true
	a.mu.Unlock()
	if again {
		t.violation(int64(d.MessageID), "receipt %s was given out twice", d.Receipt)
	}
}

func (a *responses) handedByAMQP(queue, payload string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.byAMQP[[2]string{queue, payload}]++
}

// settled records the receipts that were settled successfully.
func (a *responses) settled(f fate, receipts []string, result api.SettleResult) {
	if f == forgotten {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, receipt := range receipts {
		if !slices.ContainsFunc(result.Failed, func(r api.FailedReceipt) bool { return r.Receipt == receipt }) {
			a.fates[receipt] = f
		}
	}
}

// check verifies the views, the seal chain, all responses and the invariants of queues against the log.
func (t *torture) check() {
	t.Helper()
	c := t.clients[0]
	views, err := c.Verify(t.Context(), false, 10)
	require.NoError(t, err)
	if !views.Equal {
		t.violation(int64(views.Differences[0].MessageID), "the views differ from the log: %+v", views.Differences)
	}
	_, err = c.SealLog(t.Context())
	require.NoError(t, err)
	for cursor, more := "", true; more; more = cursor != "" {
		page, err := c.VerifyLog(t.Context(), cursor, "")
		require.NoError(t, err)
		for _, f := range page.Faults {
			t.violation(0, "the chain is broken: %+v", f)
		}
		cursor = page.NextCursor
	}
	l := &logCheck{
		torture: t, messages: map[int64]*logged{}, lanes: map[string][]int64{}, fates: map[string]fate{}, recorded: map[string]bool{},
		heads: map[string]int64{},
	}
	checkedElsewhere := []string{scratchPrefix, "aged-", pairPrefix, repairPrefix, heldPrefix, overloadPrefix}
	for event, err := range c.StreamEvents(context.WithoutCancel(t.Context()), client.EventsFilter{}) {
		require.NoError(t, err)
		if !slices.ContainsFunc(checkedElsewhere, func(prefix string) bool { return strings.HasPrefix(event.Channel, prefix) }) {
			l.take(event)
		}
	}
	l.finish()
	l.deliveriesOnRecord()
	l.transactionsAreAtomic()
	checker := invariants.New(0)
	checker.Concurrent = true
	require.NoError(t, checker.Read(t.Context(), t.pool))
	for _, v := range checker.Violations {
		t.violation(0, "%s", v)
	}
}

// logged is a message as the log has it.
type logged struct {
	*publication
	channel  string
	key      string
	state    string // as in GET /v1/messages/{id}
	delivery int64  // log position of the latest delivery
	unseen   int    // deliveries whose receipt no consumer has reported
	copies   []string
}

// logCheck replays the log event by event. It knows the valid state transitions, independently of the broker's
// implementation.
type logCheck struct {
	*torture
	messages map[int64]*logged
	lanes    map[string][]int64 // waiting and in-flight messages of each FIFO key, in order
	heads    map[string]int64   // the next offset of each stream
	fates    map[string]fate    // logged settlements, by receipt
	recorded map[string]bool    // receipts that consumers got, and whose delivery is in the log
}

// after is the state transition table of a message. It maps each kind of event to the states in which it is valid, and
// to the resulting state.
var after = map[domain.Kind]struct {
	before []string
	state  string
}{
	eventstore.MessageDelivered:    {[]string{"ready"}, "inFlight"},
	eventstore.MessageExtended:     {[]string{"inFlight"}, "inFlight"},
	eventstore.MessageReleased:     {[]string{"inFlight"}, "ready"},
	eventstore.MessageRetried:      {[]string{"inFlight"}, "ready"},
	eventstore.MessageLeaseExpired: {[]string{"inFlight"}, "ready"},
	eventstore.MessageAcked:        {[]string{"inFlight"}, "gone"},
	eventstore.MessageDiscarded:    {[]string{"inFlight"}, "gone"},
	eventstore.MessageDeadLettered: {[]string{"inFlight", "ready"}, "dead"},
	eventstore.MessageRecovered:    {[]string{"dead"}, "ready"},
	eventstore.MessagePurged:       {[]string{"ready", "inFlight", "dead"}, "gone"}, // in this test, only erasures purge messages
}

func (l *logCheck) take(e api.Event) {
	l.Helper()
	switch kind := domain.Kind(e.Kind); kind {
	case eventstore.MessagePublished:
		l.published(e)
	case eventstore.MessageCopied:
		l.copied(e)
	case eventstore.MessageRouted, eventstore.MessageErased, eventstore.CircuitOpened, eventstore.CircuitClosed:
	case eventstore.MessageAltered:
		switch data := string(e.Data); {
		case strings.Contains(data, `"snoozed"`):
			l.count("snoozes", 1)
		case strings.Contains(data, `"kept"`) && e.Channel == "orders": // a circuit has held a message that was not due yet
			l.count("due times that a circuit kept", 1)
		default:
			l.violation(0, "nobody asked for the %s at %d: %s", kind, e.Position, data)
		}
	default:
		if _, known := after[kind]; known {
			l.changed(kind, e)
		} else if len(e.Messages) > 0 {
			l.violation(int64(e.Messages[0]), "nobody asked for a %s", kind)
		}
	}
}

func (l *logCheck) published(e api.Event) {
	l.Helper()
	id, payload := int64(e.Position), string(e.Bytes())
	m := l.responses.sent[payload]
	if payload == "" {
		m = l.responses.erased[id]
	}
	switch {
	case m == nil:
		l.violation(id, "the log has payload %q, which was never published", payload)
		return
	case m.erased && payload != "":
		l.violation(id, "%s was erased, and is in the log", payload)
	case m.logged != 0:
		l.violation(id, "%s is in the log twice, at %d and %d", payload, m.logged, id)
	case m.outcome == outcomeRefused:
		l.violation(id, "%s was refused, and is in the log", payload)
	case m.id != 0 && m.id != id:
		l.violation(id, "%s was answered with id %d", payload, m.id)
	case payload == "" && *e.RoutingKey != "":
		l.violation(id, "%s was erased, and has its key", m.name)
	case m.channel != e.Channel || (payload != "" && m.key != *e.RoutingKey):
		l.violation(id, "%s was published to %s with key %q", payload, m.channel, m.key)
	case e.Offset != nil && m.offset >= 0 && m.offset != int64(*e.Offset):
		l.violation(id, "%s was answered with offset %d", payload, m.offset)
	}
	m.logged = id
	l.enter(id, m, e.Channel, m.key, e.Offset, 0)
}

func (l *logCheck) copied(e api.Event) {
	l.Helper()
	var data struct {
		Keys []string `json:"keys"`
	}
	if len(e.Data) > 0 {
		require.NoError(l, json.Unmarshal(e.Data, &data))
	}
	for i, id := range e.Messages {
		origin := l.messages[int64(e.Origins[i])]
		if origin == nil {
			l.violation(int64(id), "it is a copy of %d, which is not in the log before it", e.Origins[i])
			continue
		}
		if slices.Contains(origin.copies, e.Channel) {
			l.violation(int64(id), "%s was copied to %s twice", origin.name, e.Channel)
		}
		origin.copies = append(origin.copies, e.Channel)
		key := origin.key
		if data.Keys != nil && data.Keys[i] != key && (data.Keys[i] != "" || !origin.erased) {
			l.violation(int64(id), "the copy has key %q, and its origin %q", data.Keys[i], key)
		}
		l.enter(int64(id), origin.publication, e.Channel, key, e.Offset, i)
	}
}

// enter records a new message. offset is that of the event's first message, and place is this message's index in the
// event.
func (l *logCheck) enter(id int64, m *publication, channel, key string, offset *domain.Offset, place int) {
	l.Helper()
	one := &logged{publication: m, channel: channel, key: key, state: "ready"}
	l.messages[id] = one
	if offset != nil {
		if at := int64(*offset) + int64(place); at != l.heads[channel] {
			l.violation(id, "it has offset %d of %s, where %d follows", at, channel, l.heads[channel])
		}
		l.heads[channel]++
		one.state = "streamed"
	}
	switch channel {
	case "events":
		l.responses.stream[int64(*offset)+int64(place)] = m.name
	case "all", crowdExchange:
		one.state = "routed"
	case "orders":
		l.lanes[key] = append(l.lanes[key], id)
		slices.Sort(l.lanes[key])
	}
}

// changed applies an event's state transition to the messages that it names.
func (l *logCheck) changed(kind domain.Kind, e api.Event) {
	l.Helper()
	rule := after[kind]
	ids := slices.Clone(e.Messages)
	for _, r := range e.Ranges {
		for id := r[0]; id <= r[1]; id++ {
			ids = append(ids, id)
		}
	}
	given := map[string][]int64{} // delivered message ids, by FIFO key
	for _, messageID := range ids {
		id := int64(messageID)
		m := l.messages[id]
		if m == nil || !slices.Contains(rule.before, m.state) {
			l.violation(id, "%s at %d cannot happen to %+v", kind, e.Position, m)
			continue
		}
		if kind == eventstore.MessagePurged && !m.erased {
			l.violation(id, "%s was purged at %d, but not erased", m.name, e.Position)
		}
		if kind == eventstore.MessageDelivered {
			m.delivery = int64(e.Position)
			given[m.key] = append(given[m.key], id)
			if receipt := fmt.Sprintf("%d:%d", m.delivery, id); l.responses.receipts[receipt] {
				l.recorded[receipt] = true
			} else {
				m.unseen++
			}
		} else if m.state == "inFlight" {
			l.fates[fmt.Sprintf("%d:%d", m.delivery, id)] = fate(kind)
		}
		m.state = rule.state
		if m.channel == "orders" {
			l.turn(kind, m.key, id)
		}
	}
	if kind != eventstore.MessageDelivered || e.Channel != "orders" {
		return
	}
	for key, list := range given {
		slices.Sort(list)
		if first := l.lanes[key][:min(len(list), len(l.lanes[key]))]; !slices.Equal(first, list) {
			l.violation(list[0], "delivery %d has the messages %v of key %q, where %v are first", e.Position, list, key, first)
		}
	}
}

// turn updates the expected order of a FIFO key. Dead and removed messages no longer block it.
func (l *logCheck) turn(kind domain.Kind, key string, id int64) {
	switch kind {
	case eventstore.MessageAcked, eventstore.MessageDiscarded, eventstore.MessageDeadLettered, eventstore.MessagePurged:
		l.lanes[key] = slices.DeleteFunc(l.lanes[key], func(other int64) bool { return other == id })
	case eventstore.MessageRecovered:
		l.lanes[key] = append(l.lanes[key], id)
		slices.Sort(l.lanes[key])
	}
}

const duplicatePublishes = "publishes answered as duplicates"

// finish checks the responses against the final state of the log.
func (l *logCheck) finish() {
	l.Helper()
	counts := map[outcome]int{}
	for _, m := range l.responses.sent {
		counts[m.outcome]++
		if m.outcome == outcomeStored && m.logged == 0 {
			l.violation(m.id, "%s was answered as stored, and is not in the log", m.name)
		}
		for _, id := range m.duplicates {
			if id != m.logged {
				l.violation(id, "%s was answered as a duplicate of %d, and the log does not have it there", m.name, id)
			}
		}
		l.count(duplicatePublishes, len(m.duplicates))
	}
	for id, m := range l.messages {
		if m.state != "gone" && m.state != "streamed" && m.state != "routed" {
			l.violation(id, "it is %s in the end", m.state)
		}
		if len(m.copies) != len(exchangeTargets[m.channel]) {
			l.violation(id, "it was copied to %v only", m.copies)
		}
	}
	for receipt, f := range l.responses.fates {
		if logged := l.fates[receipt]; logged != f && (f != retried || logged != died) {
			id, err := receiptMessage(receipt)
			require.NoError(l, err)
			l.violation(id, "receipt %s was answered as %s, and the log says %q", receipt, f, logged)
		}
	}
	l.count("publishes confirmed", counts[outcomeStored])
	l.count("publishes refused", counts[outcomeRefused])
	l.count("publishes without a clear response", counts[outcomeUnclear])
	l.count("messages erased", len(l.responses.erased))
	l.count("receipts that consumers got", len(l.responses.receipts))
	l.count("settlements confirmed to pollers", len(l.responses.fates))
}

// deliveriesOnRecord checks that the log has each delivery that a consumer saw.
func (l *logCheck) deliveriesOnRecord() {
	l.Helper()
	for receipt := range l.responses.receipts {
		if !l.recorded[receipt] {
			id, err := receiptMessage(receipt)
			require.NoError(l, err)
			l.violation(id, "a consumer got receipt %s, and the log has no such delivery", receipt)
		}
	}
	for id, m := range l.messages {
		if seen := l.responses.byAMQP[[2]string{m.channel, m.name}]; seen > m.unseen {
			l.violation(id, "AMQP consumers got it %d times, and the log has %d deliveries for them", seen, m.unseen)
		}
	}
}

func receiptMessage(text string) (int64, error) {
	receipt, err := domain.ParseReceipt(text)
	return int64(receipt.Message), err
}
