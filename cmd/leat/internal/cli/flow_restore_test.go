package cli

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

func TestFlowsSurviveRebuildAndRestore_Long(t *testing.T) {
	t.Parallel()
	p := clitest.Serve(t, "--database-url", dbtest.URL(dbtest.NewYoung(t)))
	p.Sendf("PUT /v1/channels/shop", `{"kind":"exchange","type":"fanout"}`)
	p.Sendf("PUT /v1/channels/orders", `{}`)
	p.Sendf("PUT /v1/channels/invoices", `{}`)
	p.Sendf("PUT /v1/links", `{"source":"shop","target":"orders"}`)
	order := strings.TrimSpace(p.Leat("publish", "shop", "1", "--field", "messageId"))
	copied := p.LeaseOne("orders").MessageID
	p.Leat("publish", "invoices", "2", "--caused-by", copied.String())

	// Wait for the causes projection to catch up, so that the query can find the invoice only through that projection.
	flows := func(p *clitest.Process, generation int) (api.Flow, api.ObservedFlows) {
		last := clitest.Value[api.Status](p, "status").LastPosition
		require.Eventually(t, func() bool {
			return slices.ContainsFunc(clitest.Value[api.ProjectionList](p, "projection", "list").Projections, func(one api.Projection) bool {
				return one.Name == "causes" && one.State == "live" && one.Generation == generation && one.Position >= last
			})
		}, timeout, 20*time.Millisecond)
		return clitest.Value[api.Flow](p, "trace", order, "--flow"), clitest.Decode[api.ObservedFlows](t, p.Sendf("GET /v1/flows", ""))
	}
	flow, observed := flows(p, 1)
	require.Len(t, flow.Messages, 3)
	require.Len(t, observed.Flows, 1)

	p.Leat("projection", "rebuild", "causes")
	flowAfter, observedAfter := flows(p, 2)
	require.Equal(t, flow, flowAfter)
	require.Equal(t, observed, observedAfter)

	log := clitest.Value[api.LogIdentity](p, "log", "name", "production")
	dir, empty := filepath.Join(t.TempDir(), "archive"), dbtest.URL(dbtest.NewYoung(t))
	p.Leat("archive", "--to", dir)
	result := clitest.Command(t.Context(), "", "restore", "--archive", dir, "--database-url", empty, "--token-file", filepath.Join(t.TempDir(), "token"))
	require.Zero(t, result.Code, result.Errs)
	restored := clitest.Serve(t, "--database-url", empty)
	require.Regexp(t, `(?m)^log +.*production \(`+string(log.ID)+`\)$`, restored.Leat("status"))
	flowAfter, observedAfter = flows(restored, 1)
	require.Equal(t, flow, flowAfter)
	require.Equal(t, observed, observedAfter)
	require.Equal(t, copied.String(), api.FormatCauses(restored.Take("invoices").CausedBy))
}
