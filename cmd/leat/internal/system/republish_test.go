package system

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// republish counts the earlier messages of a queue, publishes them again into a stream, and
// prints them. If the broker is killed meanwhile, another broker continues the republish. Each
// message is in the stream once, in order.
func TestRepublishByHand(t *testing.T) {
	t.Parallel()
	_, database := dbtest.NewURL(t)
	clitest.InDatabase(t, database, `create function public.stall() returns trigger language plpgsql as 'begin perform pg_sleep(3600); return new; end';
		create trigger stall before insert on leat.events for each row when (new.stream_offset > 3) execute function stall()`)
	broker := serveProcess(t, "--database-url", database)
	broker.Leat("channel", "declare", "orders")
	broker.Leat("channel", "declare", "check", "--kind", "stream")
	var lines strings.Builder
	for i := range 60 {
		fmt.Fprintf(&lines, "{\"payload\":%d,\"routingKey\":\"k.%d\"}\n", i, i%2)
	}
	broker.Exits(exitOK, lines.String(), "publish", "orders", "--ndjson")
	broker.Leat("ack", "orders", broker.Take("orders").Receipt)

	dry := clitest.Value[api.Republish](broker, "republish", "start", "orders", "check", "--key", "k.1", "--dry-run")
	require.EqualValues(t, 30, dry.Messages)
	require.Contains(t, broker.Leat("republish", "start", "orders", "check", "--since", "1h", "--dry-run"), "60 messages, 110 bytes, would be republished")
	require.Contains(t, broker.Exits(exitNothing, "", "republish", "start", "orders", "none").Errs, "channel_not_found")
	require.Contains(t, broker.Exits(exitUsage, "", "republish", "start", "orders", "check", "--rate", "0").Errs, "--rate must be at least 1")
	require.Contains(t, broker.Exits(exitNothing, "", "republish", "resume", "4711").Errs, "republish_not_found")
	require.Empty(t, clitest.Value[api.RepublishPage](broker, "republish", "list").Republishes)

	// This run is killed while the trigger holds it.
	running := exec.CommandContext(t.Context(), clitest.Program(t), "republish", "start", "orders", "check", "--rate", "20")
	running.Env = clitest.Environ("LEAT_URL=" + broker.URL)
	complaints, err := running.StderrPipe()
	require.NoError(t, err)
	require.NoError(t, running.Start())
	const stalled = `from pg_stat_activity where datname = current_database() and wait_event = 'PgSleep'`
	require.Eventually(t, func() bool { return clitest.InDatabase(t, database, `select 1 `+stalled) != "" },
		timeout, 100*time.Millisecond, "the republish does not get on its way")
	republishes := clitest.Value[api.RepublishPage](broker, "republish", "list").Republishes
	require.Len(t, republishes, 1)
	require.Greater(t, republishes[0].Messages, int64(3))
	broker.Stop(syscall.SIGKILL)
	clitest.InDatabase(t, database, `select pg_terminate_backend(pid) `+stalled+`; drop function stall cascade`)
	said := bufio.NewScanner(complaints)
	require.True(t, said.Scan())
	require.Contains(t, said.Text(), "go on with leat republish resume")
	require.Error(t, running.Wait())

	broker = serveProcess(t, "--database-url", database)
	left := clitest.Value[api.RepublishPage](broker, "republish", "list").Republishes[0]
	require.False(t, left.Finished)
	require.Less(t, left.Messages, int64(60))
	require.Contains(t, broker.Leat("republish", "resume", left.ID.String()), "60 messages of orders republished into check")
	require.Regexp(t, `orders +check .* 60 +100 %`, broker.Leat("republish", "list"))
	var page api.StreamPage
	require.NoError(t, json.Unmarshal([]byte(broker.Leat("peek", "check", "--from", "earliest", "-o", "json", "-n", "100")), &page))
	require.Len(t, page.Messages, 60)
	for i, m := range page.Messages {
		require.Equal(t, fmt.Sprint(i), string(m.Payload))
	}
	first := page.Messages[0]
	require.Regexp(t, `republished from`, broker.Leat("trace", first.OriginMessageID.String()))
	require.Regexp(t, `published again`, broker.Leat("trace", first.OriginMessageID.String()))
	broker.Leat("verify")
}
