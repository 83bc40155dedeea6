package system

import (
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

// Encoders of JSON, Parquet and zstd change between versions of Go and of the libraries. What the last release has hashed, signed,
// deduplicated or archived must stay valid in this build.
func TestHashesOfTheLastReleaseStayValid(t *testing.T) {
	t.Parallel()
	released := filepath.Join(lastRelease(t), "leat")
	const (
		text    = `"<a&b> \u2028 \ufffd \u00fc ü \ud83e\udeea"` // encoders can spell each of these in several ways
		content = `"routingKey":` + text + `,"headers":{"z":` + text + `,"a":1e21},"payload":{"z": ` + text + `, "a": [1.0, -0, 1e-7]}`
		message = `{"dedupId":"<once&ü>",` + content + `}`
	)
	private := filepath.Join(t.TempDir(), "signing.key")
	key := fileWith(t, outputOf(t, released, "signing-key", "create", private, "--name", "leat.example.com"))
	flags := []string{"--database-url", dbtest.URL(dbtest.NewEmpty(t)), "--signing-key", private}
	configuration := fileWith(t, `{"channels":{"jobs":{}},"schedules":{"yearly":{"cron":"0 0 1 1 *","channel":"jobs",`+content+`}}}`)
	archive := t.TempDir()

	old := serveRelease(t, released, flags...)
	old.cli("config", "apply", configuration)
	old.Publishf("jobs", "%s", message)
	delivery := old.LeaseOne("jobs")
	old.Sendf("POST /v1/queues/jobs/nack", `{"receipts":[%q],"action":"deadLetter","reason":%s}`, delivery.Receipt, text)
	for _, format := range []string{"ndjson", "parquet"} {
		old.Publishf("jobs", `{%s},{"payloadBase64":"AP/t","routingKey":"ada"}`, content)
		old.cli("archive", "--to", archive, "--format", format)
	}
	checkpoint := fileWith(t, old.cli("log", "checkpoint"))
	proof := fileWith(t, old.cli("trace", delivery.MessageID.String(), "--proof", "--checkpoint", checkpoint))
	archived := old.cli("log", "--archive", archive, "-o", "json")
	old.Stop(syscall.SIGTERM)

	broker := serveProcess(t, flags...)
	verify := func() {
		for _, what := range []string{"--chain", "--archive=" + archive, "--proof=" + proof} {
			broker.Leat("verify", what, "--key", key, "--checkpoint", checkpoint)
		}
	}
	verify()
	require.Equal(t, archived, broker.Leat("log", "--archive", archive, "-o", "json"))
	broker.Leat("config", "apply", configuration)
	require.Equal(t, "1", broker.SQL(`select count(distinct data -> 'files') from leat.events where kind = 'config.applied'`), "the file has the same digest")
	require.Contains(t, string(broker.Publishf("jobs", "%s", message)), `"duplicate":true`)

	broker.Leat("erase", "--key", "ada", "--archive", archive, "--yes") // rewrites the release's files and seals
	verify()
}
