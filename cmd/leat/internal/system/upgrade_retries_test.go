package system

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// A queue keeps the default retries of the release that declared it, until a configuration that omits them is applied.
func TestUpgradeKeepsDefaultRetries(t *testing.T) {
	t.Parallel()
	forEachFormat(t, func(t *testing.T, program string) {
		const configuration = `{"channels":{"listed":{}}}`
		const patient = `{"policy":{"retry":{"baseDelay":"2h"}}}`
		url, dir, file := dbtest.URL(dbtest.NewEmpty(t)), t.TempDir(), filepath.Join(t.TempDir(), "leat.json")
		require.NoError(t, os.WriteFile(file, []byte(configuration), 0o600))
		old := serveRelease(t, program, "--database-url", url)
		if status, _ := old.Try("POST /v1/config/apply", configuration); status == http.StatusNotFound {
			return // the earliest releases have no configuration files
		}
		old.Sendf("PUT /v1/channels/patient", patient)
		const today = "20 1h0m0s"
		retries := func(p *process, queue string) string {
			policy := clitest.Decode[api.Channel](t, p.Get("/v1/channels/"+queue)).Policy
			return fmt.Sprint(policy.MaxDeliveries, " ", policy.Retry.MaxDelay)
		}
		listed, waiting := retries(old.Process, "listed"), retries(old.Process, "patient")
		old.Stop(syscall.SIGTERM)

		broker := serveProcess(t, "--database-url", url, "--config", file)
		broker.Sendf("PUT /v1/channels/patient", patient)
		broker.Sendf("PUT /v1/channels/new", `{}`)
		broker.Leat("archive", "--to", dir)
		restored, _ := restoreArchive(t, dir)
		broker.Leat("rebuild")
		broker.Leat("verify")
		for _, p := range []*clitest.Process{broker, serveProcess(t, "--database-url", restored)} {
			for queue, want := range map[string]string{"listed": listed, "patient": waiting, "new": today} {
				require.Equal(t, want, retries(p, queue), queue)
			}
		}

		plan := func(file string) []api.Change {
			return clitest.Decode[api.Plan](t, broker.Sendf("POST /v1/config/plan", "%s", file)).Changes
		}
		require.Empty(t, plan(string(broker.Get("/v1/config"))))
		changes := plan(configuration)
		if listed == today { // since 1.15.0
			require.Empty(t, changes)
			return
		}
		require.Len(t, changes, 1)
		require.Equal(t, []api.SettingChange{
			{Setting: "policy.maxDeliveries", From: []byte(`5`), To: []byte(`20`)},
			{Setting: "policy.retry.maxDelay", From: []byte(`"30s"`), To: []byte(`"1h0m0s"`)},
		}, changes[0].Settings)
	})
}
