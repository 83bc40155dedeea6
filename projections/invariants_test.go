package projections_test

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/projections/testdata/invariants"
)

// scriptedLog makes a log for a FIFO queue 1 with a policy, and a standard queue 2. Semicolons separate the events of the
// script. Each has a kind, message IDs, and fields or data. The nth event is at second n, in a transaction of its own,
// unless the word "too" puts it into the previous one.
func scriptedLog(t *testing.T, policy, script string) (events []*invariants.Event) {
	t.Helper()
	script = `channel.declared kind="queue" mode="fifo" ` + policy + `; channel.declared kind="queue" channel=2; ` + script
	for n, line := range strings.Split(script, ";") {
		words := strings.Fields(line)
		e := &invariants.Event{Kind: words[0], Channel: 1, Actor: "leat", Transaction: strconv.Itoa(n), At: time.Unix(int64(n-1), 0), Bytes: 4}
		if !strings.Contains(e.Kind, ".") {
			e.Kind = "message." + e.Kind
		}
		for _, word := range words[1:] {
			name, value, _ := strings.Cut(word, "=")
			number, _ := strconv.ParseInt(value, 10, 64)
			switch id, err := strconv.ParseInt(word, 10, 64); {
			case err == nil:
				e.Position, e.IDs = id, append(e.IDs, id)
			case name == "hand":
				e.Actor, e.Data.By = "operator", "hand"
			case name == "too":
				e.Transaction = events[n-1].Transaction
			case name == "channel":
				e.Channel = int(number)
			case name == "origin":
				e.Origins = []int64{number}
			case name == "due":
				e.Due = time.Unix(number, 0)
			case name == "expires":
				e.Expires = time.Unix(number, 0)
			case value == "":
				e.Data.Reason = name
			default:
				require.NoError(t, json.Unmarshal(fmt.Appendf(nil, "{%q: %s}", name, value), &e.Data))
			}
		}
		events = append(events, e)
	}
	return events
}

// Each rule of the checker can fail. A case has two logs, which differ where it says <wrong|right>.
func TestInvariantsCanFail(t *testing.T) {
	t.Parallel()
	const (
		died    = "published 1; delivered 1; dead_lettered 1 rejected; "
		opened  = died + "circuit.opened; "
		held    = opened + "published 2; dead_lettered 2 circuit_open; "
		forward = `routed 1 cause="dead_letter"; copied 9 from=1 origin=1 channel=2`
		back    = `; routed 9 channel=2 cause="redrive"; copied 10 from=9 parents=[9] origin=1 hand`
		left    = "; redriven 9 channel=2 hand returned=true"
	)
	choice := regexp.MustCompile(`<(.*?)\|(.*?)>`)
	for _, c := range []struct {
		rule                    int
		problem, policy, script string
	}{
		{1, "before it was due", "", "published 1 due=<3|2>; delivered 1"},
		{1, "before it was due", "", "published 1; delivered 1; retried 1 due=<5|4>; delivered 1"},
		{1, "before it was due", "", "published 1 due=99; altered 1 due=2 <kept=true|>; delivered 1"},
		{1, "before it was due", "", "published 1 due=99; dead_lettered 1 <circuit_open|rejected>; recovered 1 hand; delivered 1"},
		{1, "before it was due", "", "published 1 due=99; dead_lettered 1 <circuit_open|rejected>; published 2 corrects=1; redriven 1 hand; delivered 2"},
		{2, "after its expiry", "", "published 1 expires=3; dead_lettered 1 circuit_open; recovered 1 expires=99 <|hand>; delivered 1"},
		{2, "before its expiry", "", "published 1 expires=<3|2>; expired 1"},
		{2, "first due", "", "published 1 due=<99|1> expires=2; expired 1"},
		{3, "waiting", "", "published 1; published 2; delivered <|1> 2"},
		{3, "dead", "<|circuit_threshold=2>", died + "published 2; delivered 2"},
		{3, "dead", "<|circuit=false>", died + "published 2; delivered 2"},
		{3, "dead", "", held + "recovered 2 <|hand> admitted=true; delivered 2"},
		{3, "dead", "", opened + "circuit.closed <|hand>; published 2; delivered 2"},
		{3, "waiting", "", held + "published 3 <corrects=1|>; redriven 1 hand; recovered 2; circuit.closed; delivered 2"},
		{3, "dead", "", held + "published 3 corrects=2; dead_lettered 3 circuit_open too; redriven 2 hand too; recovered 3 hand admitted=true <too|>; delivered 3"},
		{4, "gone", "", "published 1; delivered 1; <acked|released> 1; delivered 1"},
		{4, "skipped", "", opened + "circuit.closed hand; recovered 1 <|hand>"},
		{4, "skipped", "circuit_threshold=2", died + "published 2; delivered 2; <acked 2|dead_lettered 2 rejected>; recovered 1"},
		{4, "non-retryable", "", "published 1; delivered 1; dead_lettered 1 <non_retryable|rejected>; recovered 1"},
		{4, "opened by hand", "", opened + "circuit.opened <hand|>; recovered 1"},
		{4, "opened by hand", "", "circuit.opened hand; circuit.closed <|hand>"},
		{4, "circuits were off", "circuit=false", "circuit.opened <|hand>"},
		{5, "again", "dead_letter_to=2", died + forward + "; recovered 1 <|hand>; delivered 1; dead_lettered 1 rejected; " + forward},
		{5, "not forwarded", "dead_letter_to=2", "published 1; dead_lettered 1 <rejected|circuit_open>"},
		{5, "held", "dead_letter_to=2", "published 1; dead_lettered 1 <circuit_open|rejected>; " + forward},
		{6, "origin", "", "published 1; routed 1; copied 2 from=1 origin=1; routed 2; copied 3 from=2 parents=[2] origin=<2|1>"},
		{7, "pause", `<paused="repair"|>`, "published 1; delivered 1"},
		{8, "beyond its limit", "limit_bytes=<7|8>", "published 1; published 2"},
		{8, "beyond its limit", "limit_messages=1", held + "recovered 1; recovered 2 <|hand>"},
		{8, "evicted", "", "published 1; purged 1 <queue_full|cancelled>"},
		{8, "keyConcurrency", `mode="standard" key_concurrency=<1|2>`, "published 1; published 2; delivered 1 2 due=99"},
		{9, "last attempt", "max_deliveries=2", "published 1; delivered 1; <released|retried> 1; delivered 1; dead_lettered 1 retries_exhausted"},
		{9, "retention", `dead_letter_retention="00:00:01"`, held + "purged <2|1> retention"},
		{10, "state", "", "published 1; <|delivered 1;> acked 1"},
		{10, "never arrived", "", "published 1; delivered <2|1>"},
		{11, "never delivered", "", "published 1 <|; purged 1>"},
		{11, "nothing blocks", `<|circuit_cool_down="00:00:00">`, held + "purged 1 hand"},
		{11, "never probed", `<|circuit_cool_down="00:00:00">`, died + "circuit.opened"},
		{11, "was to be skipped", "<circuit_skip_expired=true|>", "published 1 expires=2; dead_lettered 1 expired; circuit.opened 1 expired"},
		{12, "by its TTL", "", "published 1 expires=4; dead_lettered 1 <rejected|circuit_open>; recovered 1; expired 1"},
		{12, "retention", `dead_letter_retention="00:00:0<2|1>"`, died + "purged 1 retention"},
		{12, "moved away", "dead_letter_to=2 <|dead_letter_keep=false>", died + forward + "; redriven 1"},
		{10, "state", "dead_letter_keep=false", died + forward + "; redriven 1 too" + back + "; redriven 9 channel=2 hand <|returned=true>"},
		{14, "kept", "dead_letter_keep=false", died + forward + "; redriven 1 <hand|too>" + back + left},
		{14, "where it died", "dead_letter_keep=false", died + forward + "; redriven 1 too" + back + " <channel=2|>" + left},
	} {
		check := func(version string) []invariants.Violation {
			checker := invariants.New(0)
			checker.Check(scriptedLog(t, choice.ReplaceAllString(c.policy, version), choice.ReplaceAllString(c.script, version)))
			if c.rule == 11 {
				checker.Drained()
			}
			return checker.Violations
		}
		wrong := check("$1")
		require.Len(t, wrong, 1, c.script)
		require.Equal(t, c.rule, wrong[0].Rule, c.script)
		require.Contains(t, wrong[0].Problem, c.problem, c.script)
		require.Empty(t, check("$2"), c.script)
	}
}

// The checker notices a report that the log contradicts.
func TestInvariantsCheckReports(t *testing.T) {
	t.Parallel()
	const held = "published 1; dead_lettered 1 rejected; circuit.opened; published 2 expires=5; dead_lettered 2 circuit_open"
	for report, wrong := range map[invariants.Closed]int{
		{Messages: 1, Expired: 1}: 0, {Messages: 2}: 1, {Messages: 1, Expired: 1, Skipped: 1}: 1, {Messages: 1, Expired: 1, Remaining: 1}: 1,
	} {
		checker := invariants.New(0)
		checker.Check(scriptedLog(t, `name="q"`, held+"; recovered 1 2 hand; circuit.closed hand too"))
		checker.Reported("q", report, false)
		require.Len(t, checker.Violations, wrong, report)
	}
	for kind, wrong := range map[string]int{"held": 0, "failed": 1, "skipped": 1} {
		checker := invariants.New(0)
		checker.Check(scriptedLog(t, "", held))
		checker.Listed(2, kind)
		require.Len(t, checker.Violations, wrong, kind)
	}
}
