package projections_test

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

// The table in queue-engine.md has exactly the transitions that the state machine allows.
func TestCircuitStatesAreDocumented(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("queue-engine.md")
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(page), "\n## Circuits\n")
	section, _, _ = strings.Cut(section, "\n## ")
	var documented []string
	row := regexp.MustCompile(`(?m)^\| ([\w, ]+) \| (\w+) \|[^|]+\| (\w+) \|`)
	for _, cells := range row.FindAllStringSubmatch(strings.ReplaceAll(section, "`", ""), -1) {
		for state := range strings.SplitSeq(cells[1], ", ") {
			documented = append(documented, state+" "+cells[2]+" "+cells[3])
		}
	}

	allowed := texts(t, dbtest.Borrow(t), `
		select concat_ws(' ', state, trigger[1], next_state)
		from unnest('{closed,open,half_open,closing}'::text[]) state,
		     regexp_matches(pg_get_functiondef('leat_core.next_circuit_state'::regproc), 'trigger = ''(\w+)''', 'g') trigger,
		     leat_core.next_circuit_state(state, trigger[1]) next_state
		where next_state is not null`)
	require.NotEmpty(t, allowed)
	require.ElementsMatch(t, allowed, documented)
}
