package cli

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

func TestTail(t *testing.T) {
	t.Parallel()
	_, database := dbtest.NewURL(t)
	broker := clitest.Serve(t, "--database-url", database)
	broker.Leat("channel", "declare", "prices", "--kind", "stream")
	for n := range 3 {
		broker.Leat("publish", "prices", fmt.Sprintf(`{"n":%d}`, n), "--key", fmt.Sprintf("eu.%d", n))
	}

	require.Regexp(t, `(?m)^1 .* eu\.1  "?\{.*n.*:1\}"?\n\z`, broker.Exits(exitOK, "", "tail", "prices", "--from", "1", "-n", "1").Out)
	one := broker.Exits(exitOK, "", "tail", "prices", "--from", "1h", "--key", "*.2", "-n", "1", "-o", "json").Out
	var message api.StreamMessage
	require.NoError(t, json.Unmarshal([]byte(one), &message))
	require.EqualValues(t, 2, message.Offset)
	require.JSONEq(t, `{"n":2}`, string(message.Payload))
	require.Contains(t, broker.Exits(exitNoResult, "", "tail", "none").Errs, "channel_not_found")
	require.Contains(t, broker.Exits(exitFailed, "", "tail", "prices", "--from", "99").Errs, "offset 3 of epoch")

	// With a point, the next run continues. Messages that were not printed are not
	// committed.
	first := []string{"tail", "prices", "--point", "p"}
	require.Equal(t, 2, strings.Count(broker.Exits(exitOK, "", append(first, "-n", "2")...).Out, "\n"))
	tailing := broker.Go("tail", "prices", "--point", "p", "-o", "json")
	require.Eventually(t, func() bool { return strings.Contains(tailing.Output(), `"offset":2`) }, timeout, time.Millisecond)
	broker.Leat("publish", "prices", "two\nlines", "--content-type", "text/plain")
	require.Eventually(t, func() bool { return strings.Contains(tailing.Output(), `"offset":3`) }, timeout, time.Millisecond)
	require.Equal(t, exitInterrupted, tailing.Interrupt())
	require.Equal(t, 2, strings.Count(tailing.Output(), "\n"))
	require.Empty(t, tailing.Log())

	// Like nginx without further settings, this proxy drops the header Upgrade.
	target, err := url.Parse(broker.URL)
	require.NoError(t, err)
	proxy := httptest.NewServer(&httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		r.SetURL(target)
		r.Out.Header.Del("Upgrade")
	}})
	defer proxy.Close()
	broker.Leat("channel", "declare", "jobs")
	for _, args := range [][]string{{"tail", "prices"}, {"consume", "jobs"}} {
		got := command(t.Context(), "", append(args, "--url", proxy.URL)...)
		require.Equal(t, exitFailed, got.Code)
		require.Contains(t, got.Errs, "A proxy in front of the broker has to pass on the headers Upgrade and Connection")
	}

	// The reader of the output may close it at any time.
	in, out := io.Pipe()
	require.NoError(t, in.Close())
	var errs bytes.Buffer
	code := Run(t.Context(), []string{"tail", "prices", "--from", "earliest", "--url", broker.URL}, nil, out, &errs)
	require.Equal(t, exitOK, code, errs.String())
	require.Empty(t, errs.String())
}

func TestConsumeCommand(t *testing.T) {
	t.Parallel()
	_, database := dbtest.NewURL(t)
	broker := clitest.Serve(t, "--database-url", database)
	broker.Leat("channel", "declare", "jobs", "--base-delay", "0s", "--max-delay", "0s", "--max-deliveries", "2")
	broker.Exits(exitOK, "{\"payload\":1,\"routingKey\":\"k\"}\n{\"payload\":2}\n{\"payload\":3}\n", "publish", "jobs", "--ndjson")

	// With --no-ack, the messages stay in the queue.
	looked := broker.Exits(exitOK, "", "consume", "jobs", "--no-ack", "-n", "3", "-o", "json").Out
	require.Equal(t, 3, strings.Count(looked, `"attempt":1`), looked)
	require.Eventually(t, func() bool { return clitest.Value[api.Channel](broker, "channel", "show", "jobs").Counts.Ready == 3 }, timeout, 10*time.Millisecond)

	require.Regexp(t, `(?m)^\d+  k  1  1\n\z`, broker.Exits(exitOK, "", "consume", "jobs", "--key", "k", "-n", "1").Out)
	live := broker.Go("consume", "jobs")
	require.Eventually(t, func() bool { return strings.Count(live.Output(), "\n") == 2 }, timeout, time.Millisecond)
	require.Equal(t, exitInterrupted, live.Interrupt())
	require.Eventually(t, func() bool {
		counts := clitest.Value[api.Channel](broker, "channel", "show", "jobs").Counts
		return counts.Ready+counts.InFlight+counts.Dead == 0
	}, timeout, 10*time.Millisecond)

	// A command gets the payload, and its exit code decides how the message is settled.
	made := filepath.Join(t.TempDir(), "made")
	broker.Leat("publish", "jobs", `"good"`, "--key", "k1", "--header", "a=b")
	broker.Leat("publish", "jobs", `"bad"`)
	ran := broker.Exits(exitOK, "", "consume", "jobs", "-n", "3", "--exec",
		`payload=$(cat); echo "$LEAT_QUEUE $LEAT_ROUTING_KEY $LEAT_ATTEMPT $LEAT_HEADERS $payload" >>`+made+`; echo ran; [ "$payload" = '"good"' ]`)
	require.Equal(t, "ran\nran\nran\n", ran.Out)
	require.Contains(t, ran.Errs, "exit status 1")
	require.EqualValues(t, 1, clitest.Value[api.Channel](broker, "channel", "show", "jobs").Counts.Dead)
	lines := clitest.ReadFile(t, made)
	require.Contains(t, lines, `jobs k1 1 {"a": "b"} "good"`)
	require.Contains(t, lines, `jobs  2 {} "bad"`)
	require.Contains(t, broker.Exits(exitNoResult, "", "consume", "none").Errs, "channel_not_found")
	require.Equal(t, 2, strings.Count(ran.Errs, "exit status 1"), "each failure is reported once")

	// An ack that cannot be sent is reported.
	broker.Leat("publish", "jobs", "1")
	last := broker.Go("consume", "jobs", "-n", "1", "--exec", "echo began; while [ -e "+made+" ]; do sleep 0.05; done")
	require.Eventually(t, func() bool { return last.Output() != "" }, timeout, time.Millisecond)
	broker.Interrupt()
	require.NoError(t, os.Remove(made))
	require.Equal(t, exitOK, last.Wait())
	require.Contains(t, last.Log(), "handled, but not settled")
}
