package cli

import (
	"bytes"
	"encoding/json"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// Each kind of load counts every message, and deletes its channel.
func TestBench(t *testing.T) {
	t.Parallel()
	_, url := dbtest.NewURL(t)
	broker := clitest.Serve(t, "--database-url", url)
	for _, c := range []struct {
		args               []string
		published, consume int64
	}{
		{[]string{"publish", "--batch", "20"}, 50, 0},
		{[]string{"consume", "--batch", "20"}, 0, 50},
		{[]string{"consume", "--push"}, 0, 50},
		{[]string{"both"}, 50, 50},
		{[]string{"both", "--push", "--batch", "30"}, 50, 50},
		{[]string{"latency", "--rate", "1000"}, 50, 50},
		{[]string{"stream", "--subscribers", "3"}, 50, 150},
	} {
		report := clitest.Value[benchReport](broker, append([]string{"bench", "--workers", "2", "--count", "50", "--size", "32"}, c.args...)...)
		require.Equal(t, broker.URL, report.Broker)
		require.False(t, report.Started)
		require.Equal(t, c.args[0], report.Work)
		got := map[string]int64{}
		for _, f := range report.Sides {
			got[f.Side] = f.Messages
			require.Positive(t, f.PerSecond)
			require.Zero(t, f.Errors)
			require.LessOrEqual(t, f.Latency.P50, f.Latency.Max)
		}
		require.Equal(t, c.published, got["publish"], c.args)
		require.Equal(t, c.consume, got["consume"], c.args)
	}
	require.Contains(t, broker.Leat("bench", "publish", "--duration", "10ms"), "publish to response")
	require.Empty(t, clitest.Value[api.ChannelList](broker, "channel", "list").Channels)
}

// After an interruption, bench deletes the channel and prints its results so far. If the
// channel is deleted meanwhile, bench ends with an error.
func TestBenchEndsEarly_Long(t *testing.T) {
	t.Parallel()
	_, url := dbtest.NewURL(t)
	broker := clitest.Serve(t, "--database-url", url)
	calls, err := client.New(broker.URL, client.Options{})
	require.NoError(t, err)
	defer calls.Close()
	channels := func() []api.Channel {
		list, err := calls.Channels(t.Context())
		assert.NoError(t, err)
		return list
	}
	begin := func(args ...string) (*clitest.Process, string) {
		l := broker.Go(append([]string{"bench"}, args...)...)
		require.Eventually(t, func() bool {
			list := channels()
			return len(list) == 1 && list[0].Counts.Ready > 0
		}, timeout, 20*time.Millisecond)
		return l, channels()[0].Name
	}
	l, _ := begin("publish", "--duration", "1h", "--rate", "100")
	require.Equal(t, exitInterrupted, l.Interrupt())
	require.Contains(t, l.Output(), "publish to response")
	require.Empty(t, channels())

	l, channel := begin("publish", "--duration", "1h", "--rate", "100")
	broker.Leat("channel", "delete", channel, "--force")
	require.Equal(t, exitNoResult, l.Wait())
	require.Contains(t, l.Log(), "channel_not_found")
}

// Without a broker, bench starts one, and removes it completely afterwards.
func TestBenchStartsABroker_Long(t *testing.T) {
	dir := dbtest.Folder(t)
	require.NoError(t, os.Chmod(dir, 0o755))
	t.Setenv("TMPDIR", dir)
	c := &cli{}
	cmd := rootCommand(c)
	c.url = "http://127.0.0.1:1" // simulates a default URL at which no broker listens
	cmd.SetArgs([]string{"bench", "both", "--count", "10", "-o", "json"})
	var out, errs bytes.Buffer
	cmd.SetOut(&out)
	cmd.SetErr(&errs)
	require.NoError(t, cmd.ExecuteContext(t.Context()))
	require.Contains(t, errs.String(), "starting one")
	var report benchReport
	require.NoError(t, json.Unmarshal(out.Bytes(), &report))
	require.True(t, report.Started)
	left, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Empty(t, left)
}
