//go:build unix

package system

import (
	"encoding/json"
	"fmt"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
)

// The limits are far more than a round publishes.
const (
	unreachedMessages int64 = 100_000_000
	unreachedBytes    int64 = 100_000_000_000
)

var overflows = []string{"reject", "deadLetterOldest", "dropOldest"}

// randomPolicy is torturePolicy with some settings that a round never reaches. The checks ignore them, because they must break no
// guarantee. If limited is true, a limit is among them.
func (t *torture) randomPolicy(queue string, fifo, limited bool) api.PolicyPatch {
	t.Helper()
	r, policy := t.random("settings "+queue), torturePolicy()
	sometimes := func() bool { return r.IntN(2) == 0 }
	if limited || sometimes() {
		policy.Limit = []api.LimitPatch{
			{Messages: new(unreachedMessages)}, {Bytes: new(unreachedBytes)}, {Messages: new(unreachedMessages), Bytes: new(unreachedBytes)},
		}[r.IntN(3)]
		if !fifo {
			policy.Limit.Overflow = &overflows[r.IntN(len(overflows))]
		}
	}
	if sometimes() {
		policy.MessageTTL = new(api.Duration(24 * time.Hour))
	}
	if sometimes() {
		policy.Producers = new(t.producers())
	}
	if !fifo && r.IntN(4) == 0 { // rarely, because it replaces the usual claim
		policy.KeyConcurrency = new(10_000)
	}
	if sometimes() {
		policy.ProcessingTimeout = new(api.Duration(time.Hour))
	}
	if sometimes() {
		policy.Audited = new(true)
	}
	text, err := json.Marshal(policy)
	require.NoError(t, err)
	t.Logf("policy of %s: %s", queue, text)
	return policy
}

// producers lists all who publish to queues. AMQP clients publish to an exchange.
func (t *torture) producers() []string {
	names := []string{"admin", "sql:" + t.pool.Config().ConnConfig.User}
	for i := range tortureBrokers {
		names = append(names, clientName(i))
	}
	return names
}

func clientName(broker int) string { return fmt.Sprint("client of broker ", broker) }
