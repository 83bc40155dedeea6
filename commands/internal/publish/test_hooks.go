package publish

// Statements that tests count.
const (
	SeparateSQL = publishSQL
	SharedSQL   = publishSharedSQL
)

// HoldBatches is a test hook that blocks publishes to standard queues and streams until release is called.
func (pub *Publisher) HoldBatches() (waiting func() int, release func()) {
	waiting, release = pub.standardCoalescer.Hold()
	for _, shard := range pub.shardedCoalescers {
		inOthers, releaseOthers := waiting, release
		inShard, releaseShard := shard.Hold()
		waiting = func() int { return inOthers() + inShard() }
		release = func() {
			releaseOthers()
			releaseShard()
		}
	}
	return waiting, release
}
