package system

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// Go's JSON encoder and its Unicode tables change between versions. What one build has hashed or signed must still be valid in another.
func TestBuildsOfTwoToolchainsAgree(t *testing.T) {
	t.Parallel()
	newest := strings.TrimSpace(outputOf(t, "sed", "-n", "s/^newest_go=//p", "../../../../.ci/run"))
	require.NotEmpty(t, newest)
	other := filepath.Join(t.TempDir(), "leat")
	outputOf(t, "env", "GOTOOLCHAIN="+newest, "go", "build", "-ldflags=-w", "-o", other, "../..")
	t.Run("this one writes", func(t *testing.T) { testBuildsAgree(t, clitest.Program(t), other) })
	t.Run("the other one writes", func(t *testing.T) { testBuildsAgree(t, other, clitest.Program(t)) })
}

func testBuildsAgree(t *testing.T, writing, reading string) {
	t.Helper()
	const (
		text    = `"<a&b> \u2028 \ufffd \u00fc ü \ud83e\udeea"` // encoders can spell each of these in several ways
		content = `"routingKey":` + text + `,"headers":{"z":` + text + `,"a":1e21},"payload":{"z": ` + text + `, "a": [1.0, -0, 1e-7]}`
		message = `{"dedupId":"<once&ü>",` + content + `}`
	)
	private := filepath.Join(t.TempDir(), "signing.key")
	key := fileWith(t, outputOf(t, writing, "signing-key", "create", private, "--name", "leat.example.com"))
	flags := []string{"--database-url", dbtest.URL(dbtest.New(t)), "--signing-key", private}
	writer := serveRelease(t, writing, flags...)
	reader := serveRelease(t, reading, flags...)

	configuration := fileWith(t, `{"channels":{"jobs":{}},"schedules":{"yearly":{"cron":"0 0 1 1 *","channel":"jobs",`+content+`}}}`)
	const appliedSQL = `select count(*) from leat.events where kind = 'config.applied'`
	writer.cli("config", "apply", configuration)
	reader.cli("config", "apply", configuration)
	require.Equal(t, "1", reader.SQL(appliedSQL), "the file has the same digest")

	writer.Publishf("jobs", "%s", message)
	require.Contains(t, string(reader.Publishf("jobs", "%s", message)), `"duplicate":true`)
	delivery := writer.LeaseOne("jobs")
	writer.Sendf("POST /v1/queues/jobs/nack", `{"receipts":[%q],"action":"deadLetter","reason":%s}`, delivery.Receipt, text)
	archive := t.TempDir()
	for _, format := range []string{"ndjson", "parquet"} {
		writer.Publishf("jobs", `{%s},{"payloadBase64":"AP/t","routingKey":"ada"}`, content)
		writer.cli("archive", "--to", archive, "--format", format)
	}
	checkpoint := fileWith(t, writer.cli("log", "checkpoint"))
	proof := fileWith(t, writer.cli("trace", delivery.MessageID.String(), "--proof", "--checkpoint", checkpoint))
	verify := func(b releasedBroker) {
		for _, what := range []string{"--chain", "--archive=" + archive, "--proof=" + proof} {
			b.cli("verify", what, "--key", key, "--checkpoint", checkpoint)
		}
	}
	verify(reader)
	require.Equal(t, writer.cli("log", "--archive", archive), reader.cli("log", "--archive", archive))

	reader.cli("erase", "--key", "ada", "--archive", archive, "--yes") // rewrites the other build's files and seals
	verify(writer)
}
