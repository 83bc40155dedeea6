//go:build unix

package system

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync"

	"leat/api"
)

// transact acks a receipt and publishes a follow-up message in one transaction. The message has no dedup ID, so only the ack
// keeps a repeated transaction from publishing it twice. One in four is sent twice at once, as by a client that retries too early.
func (t *torture) transact(queue, receipt string, r *rand.Rand) {
	m := &publication{
		name: fmt.Sprintf("%q", "after "+receipt), channel: []string{"jobs", "orders", "events"}[r.IntN(3)], key: fmt.Sprint("k", r.IntN(6)), acks: receipt,
	}
	t.responses.publishing(m)
	var sending sync.WaitGroup
	for range 1 + r.IntN(4)/3 {
		r := branch(r)
		sending.Go(func() { t.sendTransaction(queue, m, r) })
	}
	sending.Wait()
}

func (t *torture) sendTransaction(queue string, m *publication, r *rand.Rand) {
	transaction := api.Transaction{
		Ack: []api.TransactionAck{{Queue: queue, Receipts: []string{m.acks}}},
		Publish: []api.TransactionPublish{{
			Channel: m.channel, PublishRequest: api.PublishRequest{Messages: []api.Message{{RoutingKey: m.key, Payload: json.RawMessage(m.name)}}},
		}},
	}
	for range 3 { // after a lost response, retry at another broker
		result, err := bounded(t.Context(), func(ctx context.Context) (api.TransactionResult, error) { return t.any(r).Transact(ctx, transaction) })
		if problem, ok := errors.AsType[*api.Problem](err); ok && problem.Status == http.StatusConflict {
			t.count("transactions refused for a stale receipt", 1)
			return
		} else if err != nil {
			t.refused(err)
			continue
		}
		var published []api.Published
		if !result.Duplicate {
			published = result.Publish[0].Messages
		}
		t.responses.stored([]string{m.name}, published)
		t.responses.settled(acked, []string{m.acks}, api.SettleResult{})
		return
	}
}

// branch returns a generator for another goroutine.
func branch(r *rand.Rand) *rand.Rand { return rand.New(rand.NewPCG(r.Uint64(), r.Uint64())) }

// transactionsAreAtomic checks that the log has a transaction's message if and only if it has the ack.
func (l *logCheck) transactionsAreAtomic() {
	l.Helper()
	for _, m := range l.responses.sent {
		if m.acks == "" {
			continue
		}
		if fate := l.fates[m.acks]; (fate == acked) != (m.logged != 0) {
			l.violation(m.logged, "a transaction is applied in part: its message %s has position %d, and the log says %q of its receipt", m.name, m.logged, fate)
		} else if fate == acked {
			l.count("transactions applied", 1)
		}
	}
}
