package amqp

import (
	"context"
	"sync"

	"leat/commands"
)

// defaultExchangeCounts holds the publishes to default exchanges that the database does not know yet. The log cannot count
// them, because a message for a missing queue has no event.
type defaultExchangeCounts struct {
	mu      sync.Mutex
	byVHost map[string]commands.DefaultExchangeCount
}

// addBatch counts messages that have their outcomes.
func (d *defaultExchangeCounts) addBatch(vhost string, batch []*incomingMessage) {
	var count commands.DefaultExchangeCount
	for _, p := range batch {
		if p.exchange != "" || p.err != nil {
			continue
		}
		count.Published++
		if p.unrouted {
			count.Unroutable++
			count.Queue = p.routingKey
		}
	}
	if count.Published > 0 {
		d.add(vhost, count)
	}
}

func (d *defaultExchangeCounts) add(vhost string, more commands.DefaultExchangeCount) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.byVHost == nil {
		d.byVHost = map[string]commands.DefaultExchangeCount{}
	}
	sum := d.byVHost[vhost]
	sum.Published += more.Published
	sum.Unroutable += more.Unroutable
	if more.Unroutable > 0 {
		sum.Queue = more.Queue
	}
	d.byVHost[vhost] = sum
}

func (d *defaultExchangeCounts) take() map[string]commands.DefaultExchangeCount {
	d.mu.Lock()
	defer d.mu.Unlock()
	taken := d.byVHost
	d.byVHost = nil
	return taken
}

// StoreCounts adds the publishes to default exchanges since the last call to the counts of all brokers.
func (s *Server) StoreCounts(ctx context.Context) error {
	counts := s.defaultExchanges.take()
	if len(counts) == 0 {
		return nil
	}
	err := s.Commands.CountDefaultExchanges(ctx, counts)
	if err != nil {
		for vhost, count := range counts {
			s.defaultExchanges.add(vhost, count)
		}
	}
	return err
}
