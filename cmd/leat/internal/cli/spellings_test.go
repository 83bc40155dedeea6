package cli

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
)

// Braces in the test cases list alternative spellings of one value, and each must give the same output as the first.
// Most of these values reach the broker as query parameters.
func TestOtherSpellings_Long(t *testing.T) {
	t.Parallel()
	broker := clitest.Serve(t, "--data", clitest.DataFolder(t))
	broker.Leat("channel", "declare", "q", "--mode", "FIFO", "--lease", "1 hour")
	broker.Leat("channel", "declare", "s", "--kind", "Stream")
	broker.Leat("point", "create", "s", "p", "--from", "EARLIEST")
	for _, key := range []string{"a", "b"} {
		broker.Leat("publish", "q", "1", "--key", key)
		broker.Leat("publish", "s", "\ufeff"+`{"key":"`+key+`"}`)
	}
	taken := clitest.Value[api.PollResult](broker, "poll", "q", "--max", "02").Deliveries
	broker.Leat("nack", "q", taken[0].Receipt, "--action", "dead-letter")
	broker.Leat("archive", "--to", t.TempDir(), "--format", "NDJSON")
	require.EqualValues(t, 1, clitest.Value[api.Point](broker, "point", "commit", "s", "p", "00").Next)
	last := clitest.Value[api.Status](broker, "status").SettledPosition.String()

	for line, want := range map[string]string{
		"channel list --kind {stream,STREAM}":                            `"name":"s"`,
		"channel list --kind stream --sort {oldest,Oldest}":              `"name":"s"`,
		"peek q --state {inFlight,in-flight,IN_FLIGHT,in_flight}":        `"routingKey":"b"`,
		"peek s --from {1,01,001}":                                       `"payload":{"key":"b"}`,
		"peek q --as-of {" + last + ",00" + last + "}":                   `"routingKey":"a"`,
		"circuit list --state {open,OPEN}":                               `"routingKey":"a"`,
		"dead-letters list q --reason {rejected,Rejected}":               `"routingKey":"a"`,
		"config history --kind {channel,Channel}":                        `"name":"q"`,
		"log --kind {message.dead_lettered,Message.Dead-Lettered}":       `"kind":"message.dead_lettered"`,
		"dead-letters count --by-class=yes --reason {rejected,REJECTED}": `"messages":1`,
	} {
		before, rest, _ := strings.Cut(line, "{")
		spellings, _, _ := strings.Cut(rest, "}")
		first := ""
		for spelling := range strings.SplitSeq(spellings, ",") {
			got := broker.Leat(strings.Fields(before + spelling + " -o json")...)
			if first == "" {
				first = got
			}
			require.Contains(t, got, want, line)
			require.Equal(t, first, got, "%s: %s", line, spelling)
		}
	}
	for input, cause := range map[string]string{"[\n{\"payload\":1}\n]": "JSON array", "{\"payload\":1}\r{\"payload\":2}": "carriage return"} {
		require.Contains(t, broker.Exits(1, input, "publish", "q", "--ndjson", "-").Errs, cause)
	}
	require.Equal(t, broker.Get("/v1/events?channel=q&order=desc&to="+last), broker.Get("/v1/events?channel=q&order=DESC&to=0"+last))
}
