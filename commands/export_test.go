package commands

import (
	"time"

	"leat/commands/internal/deliver"
	"leat/commands/internal/publish"
	"leat/eventstore/domain"
)

// Test hooks for observing and pausing deliveries; see deliver.Probe.

const (
	ClaimSQL         = deliver.ClaimSQL
	ClaimSharedSQL   = deliver.ClaimSharedSQL
	PublishSQL       = publish.SeparateSQL
	PublishSharedSQL = publish.SharedSQL
	LookSQL          = deliver.LookSQL
)

func (b *Broker) probe() *deliver.Probe { return (*deliver.Probe)(b.deliverer) }

func (b *Broker) InLine() int  { n, _, _ := b.probe().Polls(); return n }
func (b *Broker) AtRest() int  { _, n, _ := b.probe().Polls(); return n }
func (b *Broker) Waiting() int { _, _, n := b.probe().Polls(); return n }

func (b *Broker) HoldClaims() (release func())              { return b.probe().HoldClaims() }
func (b *Broker) Took(queue domain.ChannelID) time.Duration { return b.probe().Took(queue) }
func (b *Broker) SkipFullScans(queue domain.ChannelID) bool {
	return b.probe().SkipFullScans(queue)
}

func (b *Broker) HoldRounds() (waiting func() int, release func()) { return b.probe().HoldRounds() }

func (b *Broker) HoldPublishes() (waiting func() int, release func()) {
	return b.publisher.HoldBatches()
}

func (b *Broker) FindReady(queues ...domain.ChannelID) []domain.ChannelID {
	return b.probe().FindReady(queues)
}

func (b *Broker) HoldTransactions() (waiting func() int, release func()) {
	return b.transactionGroups.Hold()
}

func (b *Broker) HoldIdleAcks(c *Consumer) (state func() (inNext, lingers bool)) {
	return b.probe().HoldIdleAcks(c)
}

func (b *Broker) KeepSlowClaims() { b.probe().KeepSlowClaims() }

var NextErasePageSize = nextPageSize
