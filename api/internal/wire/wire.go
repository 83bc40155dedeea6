// Package wire turns the results of package commands into the JSON types of package api. The HTTP API
// and WebSockets use it.
package wire

import (
	"math"
	"sync"
	"time"

	"leat/api"
	"leat/api/internal/handled"
	"leat/commands"
	"leat/eventstore/domain"
)

// Delivery makes the JSON type of a delivery.
func Delivery(d *commands.Delivery) api.Delivery {
	delivery := api.Delivery{
		Receipt:         d.Receipt.String(),
		MessageID:       d.MessageID,
		OriginMessageID: d.OriginMessageID,
		Channel:         d.Channel,
		RoutingKey:      d.RoutingKey,
		Content:         api.ResponseContent(d.Payload, d.ContentType, d.Headers),
		Priority:        d.Priority,
		Attempt:         d.Attempt,
		PublishedAt:     d.PublishedAt.UTC(),
		LeaseUntil:      d.LeaseUntil.UTC(),
		CausedBy:        d.CausedBy,
		ProbeFailed:     d.ProbeFailed,
	}
	if d.PublishedTo != d.Channel {
		delivery.PublishedTo = d.PublishedTo
	}
	if original, ok := handled.ParkedOriginal(delivery.Headers); ok {
		delivery.Offset, delivery.Version = original.Offset, original.Version
	}
	return delivery
}

// Deliveries makes the JSON types of deliveries.
func Deliveries(deliveries []commands.Delivery) []api.Delivery {
	list := make([]api.Delivery, len(deliveries))
	for i := range deliveries {
		list[i] = Delivery(&deliveries[i])
	}
	return list
}

// Settled makes the response to a settlement.
func Settled(r commands.SettleResult) api.SettleResult {
	result := api.SettleResult{
		Settled: r.Settled, AlreadySettled: r.AlreadySettled, Position: r.Position,
		Failed: make([]api.FailedReceipt, len(r.Failed)),
	}
	for i, f := range r.Failed {
		result.Failed[i] = api.FailedReceipt{Receipt: f.Receipt, Code: f.Code, Detail: f.Message}
	}
	return result
}

// Extended makes the response to an extension, with the new end of the leases.
func Extended(r commands.SettleResult, until time.Time) api.SettleResult {
	result := Settled(r)
	if r.Settled > 0 {
		until = until.UTC()
		result.LeaseUntil = &until
	}
	return result
}

// NoLease is the sentinel that a request's lease holds before decoding, to distinguish an explicit 0s from an absent
// field.
const NoLease api.Duration = math.MinInt64

// Lease validates the lease duration of a request. It returns 0, meaning the default, if the field was absent, and
// rejects an explicit value of 0 or less.
func Lease(given api.Duration) (time.Duration, error) {
	if given == NoLease {
		return 0, nil
	}
	if given <= 0 {
		e := domain.NewError(domain.InvalidField, "must be greater than 0s")
		e.Field = "lease"
		return 0, e
	}
	return time.Duration(given), nil
}

// bufferPool pools the buffers for writing responses and frames, so that idle connections hold none.
var bufferPool = sync.Pool{New: func() any { return new([]byte) }}

// maxPooledBufferSize is the capacity of the largest buffer that returns to the pool.
const maxPooledBufferSize = 512 << 10

// TakeBuffer returns an empty buffer.
func TakeBuffer() *[]byte { return bufferPool.Get().(*[]byte) } // the type assertion is safe: the pool holds only *[]byte

// GiveBuffer returns a buffer to the pool. The caller must not use it afterwards.
func GiveBuffer(b *[]byte) {
	if cap(*b) <= maxPooledBufferSize {
		*b = (*b)[:0]
		bufferPool.Put(b)
	}
}
