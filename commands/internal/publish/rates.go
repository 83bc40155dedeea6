package publish

import (
	"errors"
	"strings"
	"sync"
	"time"

	"leat/commands/internal/core"
	"leat/eventstore/domain"
)

// producer is a publisher of a channel.
type producer struct {
	channel domain.ChannelID
	name    string
}

// producerOf returns the part of an actor that names the producer: the user, or else the client.
func producerOf(actor string) string {
	name, _, _ := strings.Cut(actor, "/")
	return name
}

// maxRateLimiters limits the number of per-producer rate limiters in memory.
const maxRateLimiters = 10_000

// producerRates holds a rate limiter for each producer that has published recently.
type producerRates struct {
	mu    sync.Mutex
	rates map[producer]*core.Rate
}

// allow counts the messages of a producer. If the producer publishes too fast, pass counts nothing, and
// returns how long the producer has to wait.
func (p *producerRates) allow(who producer, perSecond float64, messages int) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	if len(p.rates) >= maxRateLimiters {
		for other, r := range p.rates {
			if r.Idle(now) {
				delete(p.rates, other)
			}
		}
		if len(p.rates) >= maxRateLimiters {
			clear(p.rates)
		}
	}
	r := p.rates[who]
	if r == nil {
		r = &core.Rate{}
		p.rates[who] = r
	}
	r.Set(now, perSecond)
	wait := r.Wait(now)
	if wait == 0 {
		r.Pass(messages)
	}
	return wait
}

// checkRate refuses messages of a producer that publishes faster than the channel allows.
func (pub *Publisher) checkRate(ch core.Channel, actor string, messages int) error {
	if ch.PublishRate == 0 {
		return nil
	}
	wait := pub.producerRates.allow(producer{ch.ID, producerOf(actor)}, pub.env.Share(ch.PublishRate), messages)
	if wait == 0 {
		return nil
	}
	e := domain.NewError(domain.RateExceeded, "The producer %q may publish %v messages per second to %s.",
		producerOf(actor), ch.PublishRate, ch.Name)
	e.RetryAfter = wait
	return e
}

// rateLimitRefunder returns a function to call when the publish ends. It refunds the producer's rate limit for messages that were
// not stored. Messages with an unknown outcome are not refunded.
func (pub *Publisher) rateLimitRefunder(p *submission, actor string) func(error) {
	if p.channel.PublishRate == 0 {
		return func(error) {}
	}
	who := producer{p.channel.ID, producerOf(actor)}
	charged := len(p.pendingIndexes)
	return func(err error) {
		if e, ok := errors.AsType[*domain.Error](err); err != nil && (!ok || e.Uncertain) {
			return
		}
		pub.producerRates.mu.Lock()
		defer pub.producerRates.mu.Unlock()
		if r := pub.producerRates.rates[who]; r != nil {
			r.Pass(p.storedCount - charged)
		}
	}
}
