package httpapi_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
)

// The wait for a flow beyond the limit keeps the outcome failed, but does not claim that a message has failed.
func TestWaitForAFlowThatIsTooLarge_Long(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	order := s.effect("s")
	s.publish("s", strings.TrimSuffix(strings.Repeat(fmt.Sprintf(`{"payload":1,"causedBy":[%d]},`, order), 10_000), ","))
	leat, err := client.New(s.url, client.Options{})
	require.NoError(t, err)
	defer leat.Close()

	flow, err := leat.WaitForFlow(t.Context(), order, timeout)
	require.Equal(t, api.FlowFailed, flow.Outcome)
	require.ErrorContains(t, err, "too large to judge")
	require.NotContains(t, err.Error(), "has failed")
}
