package commands_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/commands"
)

// G5: once a probe has failed, the key's next probes say so until one is acked, so that a batch consumer can keep them from
// failing the probes of other keys.
func TestG5ProbesAfterAFailedOneAreMarked(t *testing.T) {
	t.Parallel()
	b := orders(t, `{}`)
	nextProbes := func(n int) (marks map[string]bool, probes []commands.Delivery) {
		b.coolDown()
		probes = b.receive("f", n)
		marks = map[string]bool{}
		for _, d := range probes {
			marks[string(d.Payload)] = d.ProbeFailed
		}
		return marks, probes
	}
	b.publish("f", keyed("k", "create", "pay")...)
	b.reject(b.receive("f", 2)...)
	marks, probes := nextProbes(1)
	require.Equal(t, map[string]bool{"create": false}, marks, "a first probe")

	b.reject(probes...)
	b.publish("f", keyed("other", "join")...)
	b.reject(b.take("f", "other"))
	marks, probes = nextProbes(2)
	require.Equal(t, map[string]bool{"create": true, "join": false}, marks)

	b.reject(probes...)
	b.rebuildViews()
	marks, probes = nextProbes(2)
	require.Equal(t, map[string]bool{"create": true, "join": true}, marks)

	b.ack("f", probes...)
	marks, probes = nextProbes(1)
	require.Equal(t, map[string]bool{"pay": false}, marks, "the key has worked")

	b.reject(probes...)
	marks, _ = nextProbes(1)
	require.Equal(t, map[string]bool{"pay": true}, marks)
}
