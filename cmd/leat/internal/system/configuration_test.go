package system

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/migrations/dbtest"
)

// A configuration file is applied only once. Neither a restart nor a broker that joins others with an old file undoes later changes.
func TestBrokersWithDifferentFiles(t *testing.T) {
	t.Parallel()
	_, database := dbtest.NewURL(t)
	write := func(name, text string) string {
		path := filepath.Join(t.TempDir(), name)
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		return path
	}
	old := write("old.yml", `channels: {orders: {policy: {maxDeliveries: 3}}, gone: {}}`)
	serve := func(file, says string) *client.Client {
		t.Helper()
		p := serveProcess(t, "--database-url", database, "--config", file)
		require.NotNil(t, p.Line(says), "%s", p.Log())
		broker, err := client.New(p.URL, client.Options{})
		require.NoError(t, err)
		t.Cleanup(broker.Close)
		t.Cleanup(func() { p.Stop(syscall.SIGTERM) })
		return broker
	}
	deliveries := func(broker *client.Client) int {
		t.Helper()
		channel, err := broker.Channel(t.Context(), "orders")
		require.NoError(t, err)
		return channel.Policy.MaxDeliveries
	}
	broker := serve(old, "the configuration was applied")
	require.Equal(t, 3, deliveries(broker))
	serve(old, "everything is as the configuration says")
	_, err := broker.AlterChannel(t.Context(), "orders", api.ChannelPatch{Policy: api.PolicyPatch{MaxDeliveries: new(9)}})
	require.NoError(t, err)
	require.Equal(t, 9, deliveries(serve(old, "the configuration was applied before, and later changes stay; leat config plan shows them")))

	require.Equal(t, 20, deliveries(serve(write("new.yml", `channels: {orders: {}}`), "the configuration was applied")))
	again := serve(old, "this configuration is not applied, because a later one has replaced it; leat config apply would go back to it")
	require.Equal(t, 20, deliveries(again))
	_, err = again.Channel(t.Context(), "gone")
	require.NoError(t, err, "no start deletes anything")

	for text, says := range map[string]string{
		"channels:\n  orders: {mod: fifo}\n  x: {kid: stream}": "line 3: channels.x.kid is not a field here; did you mean kind?",
		"channels: {orders: {mode: fifo}}":                     `config_refused: channels.orders.mode: Channel orders exists with mode "standard", not "fifo".`,
	} {
		result := command(t.Context(), "", "serve", "--listen", "127.0.0.1:0", "--database-url", database, "--config", write("bad.yml", text))
		require.Equal(t, exitFailed, result.Code)
		require.Contains(t, result.Errs, says)
	}
}
