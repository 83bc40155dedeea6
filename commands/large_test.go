package commands_test

import (
	"bytes"
	"fmt"
	"runtime"
	"runtime/debug"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/spec"
)

// A poll of many large messages gets as many as the memory allows. The other messages stay
// as they were. The test measures the heap, so it does not run in parallel.
func TestPollsOfLargeMessages_Long(t *testing.T) {
	b := setup(t)
	large := bytes.Repeat([]byte("large"), 1<<20/5)
	const messages = 60
	for _, mode := range []string{spec.Standard, spec.FIFO} {
		b.declare(mode, mode, commands.PolicyPatch{Lease: new(time.Hour)})
		for range messages / 10 {
			batch := make([]commands.Message, 10)
			for i := range batch {
				batch[i].Payload = large
			}
			b.publish(mode, batch...)
		}

		var before, after runtime.MemStats
		collect := debug.SetGCPercent(-1) // disable GC, or the driver would reallocate its buffers and skew the measurement
		runtime.ReadMemStats(&before)
		got := b.poll(commands.PollRequest{Queue: mode, Max: messages})
		runtime.ReadMemStats(&after)
		debug.SetGCPercent(collect)
		require.Len(t, got, 16)
		// Measured: 18 to 34 MB. All messages would take at least 60 MB.
		require.Less(t, (after.TotalAlloc-before.TotalAlloc)>>20, uint64(3*16), "megabytes")
		b.waitStates(mode, "in_flight:16 ready:44")
		b.ack(mode, got...)

		// No message is lost or out of order, and no attempt is counted.
		last := got[15].MessageID
		for left := messages - 16; left > 0; {
			got := b.poll(commands.PollRequest{Queue: mode, Max: messages, Wait: timeout})
			for _, d := range got {
				require.Equal(t, 1, d.Attempt)
				require.Greater(t, d.MessageID, last)
				require.Len(t, d.Payload, len(large))
				last = d.MessageID
			}
			left -= len(got)
			want := fmt.Sprintf("in_flight:%d", len(got))
			if left > 0 {
				want += fmt.Sprintf(" ready:%d", left)
			}
			b.waitStates(mode, want) // messages that were too large are released
			b.ack(mode, got...)
		}
		b.verify()
	}
}
