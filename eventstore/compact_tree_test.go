package eventstore_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
)

// Events that retention keeps can still be proven after it drops the events around them, including those that recorded
// their erasures.
func TestProofsSurviveRetention_Long(t *testing.T) {
	t.Parallel()
	for name, sealed := range map[string]bool{"sealed": true, "first sealed later": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newSmallLog(t)
			_, trusted := signing(t, c.store)
			c.exec(`select leat_core.declare_channel('busy', 'queue', 'standard', '{}', 'test')`)
			var waiting []domain.Position
			for range 3 {
				c.exec(`select leat.publish('busy', 'x') from generate_series(1, 21); select leat.ack('busy', array(select receipt from leat.poll('busy', 21)))`)
				waiting = append(waiting, domain.Position(c.number(`select leat.publish('q', 'kept', routing_key => 'k', headers => '{"a": 1, "b": 2}')`)))
			}
			if !sealed {
				c.exec(endPartitionSQL)
				require.NotZero(t, c.drop())
			}
			c.exec(`select leat_core.append('access.denied', null, 'test')`)
			older := c.checkpoint()
			erasure := c.erase(waiting[1], "") // the erased message is not purged from its queue, so retention keeps it
			for _, erased := range [][]string{{"payload", "headers"}, {"payload", "routingKey", "headers"}} {
				c.compact()
				c.compact()
				require.EqualValues(t, 4, c.kept())
				verified, err := c.prove(older.Size, waiting[0]).Verify(trusted, &older)
				require.NoError(t, err)
				require.Equal(t, "q", verified.Events[0].Channel)
				require.Equal(t, "kept", string(verified.Events[0].Bytes()))
				verified, err = c.prove(older.Size, waiting[1], erasure).Verify(trusted, &older)
				require.NoError(t, err)
				require.Equal(t, erased, verified.Events[0].Erased)
				c.erase(waiting[1], fmt.Sprintf(`{"events": [%d], "op": "routingKey", "value": ""}`, waiting[1]))
			}

			c.exec(`select leat.ack('q', array(select receipt from leat.poll('q', 2)))`)
			c.compact()
			c.compact()
			_, err := c.prove(older.Size, waiting[2]).Verify(trusted, &older)
			require.NoError(t, err)
			require.LessOrEqual(t, c.number(`select sum(length(salts)) from leat.tree_segments where last_position < (select first_position from leat.log_begin)`),
				int64(20), "only the seed of the last kept event remains")
		})
	}
}
