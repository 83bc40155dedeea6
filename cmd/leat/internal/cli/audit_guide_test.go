package cli

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
)

// auditAnswers has, for each question in the audit guide's table, a pattern that its answer in newAuditedYear matches.
var auditAnswers = map[string]string{
	"What happened to order 4711?":                                 `(?s)"order":4711.*acked`,
	"What went through this queue?":                                `payment`,
	"What had happened to this account when March ended?":          `was at version 1`,
	"What do we hold on [this customer]":                           `(?s)ann@example.org.*ann@example.org`,
	"Who erased data, and why?":                                    `asked`,
	"Who discarded which dead letters, and why had they failed?":   `bob`,
	"The same, if they were [forwarded to an error queue]":         `bob`,
	"Who retried or corrected this message?":                       `(?s)circuit.*bob`,
	"What did Bob do?":                                             `message.purged`,
	"Who had which rights when March ended?":                       `carol.*payroll`,
	"How was the broker configured then?":                          `lease: 2m`,
	"Who changed accounts and tokens?":                             `carol`,
	"Who changed this queue's settings?":                           `lease`,
	"What changed in the whole configuration?":                     `payments-failed`,
	"Who read [audited channels]":                                  `patients`,
	"Which logins and requests were refused?":                      `carol`,
	"Do the daily counts add up?":                                  `billing`,
	"How many messages were still in the queues when March ended?": `(?i)waiting`,
	"What history was deleted, and was auditing ever off?":         `message.erased`,
	"When was [a broker down]":                                     `broker.started`,
	"Is the log [unaltered]":                                       `matches its seals`,
}

// auditQuestions returns the commands of the guide's table by their questions, which end before a link's target.
func auditQuestions(t *testing.T) map[string]string {
	t.Helper()
	commands := map[string]string{}
	for _, row := range regexp.MustCompile("(?m)^\\| ([^|(]+)[^|]* \\| `leat ([^`]+)`").FindAllStringSubmatch(clitest.ReadFile(t, "../../../../docs/guides/audit.md"), -1) {
		commands[row[1]] = strings.ReplaceAll(row[2], "'", "")
	}
	require.Len(t, commands, len(auditAnswers))
	return commands
}

// auditedYear is a broker with something to answer for each question.
type auditedYear struct {
	*audited
	values, days *strings.Replacer // fill in a command; the statistics take whole days
	auditor      string            // the token's file
}

func newAuditedYear(t *testing.T, archiving bool) *auditedYear {
	t.Helper()
	private := filepath.Join(t.TempDir(), "signing.key")
	public := clitest.Command(t.Context(), "", "signing-key", "create", private).Out
	y := &auditedYear{audited: newAging(t, archiving, "--signing-key", private)}
	y.run("channel declare billing --mode fifo", "channel alter billing --lease 2m", "channel declare patients --audited", "channel declare payments-failed",
		"channel declare payments --dead-letter-to payments-failed --dead-letter-keep=false")
	y.Sendf("PUT /v1/channels/accounts", `{"kind":"stream","policy":{"versioned":true}}`)
	y.run(`publish accounts {"email":"ann@example.org"} --key ann`, `publish billing {"order":4711,"email":"ann@example.org"} --key ann`)
	y.run("ack billing "+y.Take("billing").Receipt, `publish payments "payment"`, "publish billing 1 --key torn", "publish billing 2 --key lost")
	y.run("nack payments " + y.Take("payments").Receipt + " --action deadLetter")
	retried, purged := y.Take("billing"), y.Take("billing")
	y.run("nack billing " + retried.Receipt + " " + purged.Receipt + " --action deadLetter --reason torn")
	y.run("publish patients 1 --key eve", "peek patients", "erase --key eve --reason asked --yes")

	token := func(user string, flags ...string) string {
		return y.file(t, user, y.Exits(0, "", append([]string{"user", "create", user, "--token"}, append(flags, y.login...)...)...).Out)
	}
	y.login = []string{"--token-file", token("root", "--role", "admin")}
	y.auditor = token("audra", "--role", "auditor")
	y.Exits(exitFailed, "", "peek", "billing", "--token-file", token("carol", "--allow", "read:payroll"))
	bob := token("bob", "--role", "operator")
	for _, line := range []string{
		"dead-letters recover billing --id " + retried.MessageID.String(), "dead-letters purge billing --all --yes", "purge payments-failed --yes",
	} {
		y.Exits(0, "", append(strings.Fields(line), "--token-file", bob)...)
	}
	require.Eventually(t, func() bool {
		return y.SQL(`select count(distinct kind) from leat.events where kind in ('access.read', 'access.denied')`) == "2"
	}, timeout, 20*time.Millisecond)
	y.run("log seal")
	checkpoint := y.file(t, "checkpoint", y.Exits(0, "", "log", "checkpoint", "--token-file", y.auditor).Out)

	end := y.now()
	y.run("user alter carol --allow read:orders", "channel alter billing --lease 3m", "publish accounts 2 --key ann")
	require.Eventually(t, func() bool {
		return y.SQL(`select count(*) from leat.projections where name = 'statistics' and position >= (select max(position) from leat.events where kind = 'message.published')`) == "1"
	}, timeout, 20*time.Millisecond)
	today := time.Now().UTC()
	day := func(offset int) string { return today.AddDate(0, 0, offset).Format("2006-01-02T00:00:00Z") }
	// Retention rolls up only the hours before the log's first event. The events are sealed, so only their counts move to an earlier day.
	y.SQL(`update leat.channel_minutes set minute = minute + (timestamptz '` + day(-3) + `' - (select min(minute) from leat.channel_minutes))`)
	y.values = strings.NewReplacer("PERIOD", "--since "+day(-1)+" --until "+end, "2026-04-01", end, "ID", retried.MessageID.String(),
		"KEY", y.file(t, "key", public), "FILE", checkpoint)
	y.days = strings.NewReplacer("PERIOD", "--since "+day(-4)+" --until "+day(-2), "2026-03-31", day(-3), "2026-04-01", day(-2))
	return y
}

// searchedPositions is the last line of a search, which is not a part of the answer.
var searchedPositions = regexp.MustCompile(`(?m)^searched positions .*$`)

// latencyColumns follow the counts in a row of statistics as CSV. Retention keeps only the counts.
var latencyColumns = regexp.MustCompile(`(?m)^((?:[^,\n]*,){17}).*$`)

// hourlyNote is the row with which a CSV file says that.
var hourlyNote = regexp.MustCompile(`(?m)^.*retention has kept only hourly counts.*\n`)

func (y *auditedYear) ask(line string) answer {
	y.T.Helper()
	values := y.values
	if strings.HasPrefix(line, "stats") {
		values = y.days
	}
	got := command(y.T.Context(), "", y.Args(append(strings.Fields(values.Replace(line)), "--token-file", y.auditor)...)...)
	admits := strings.Contains(got.Errs, "leat: incomplete: ") || strings.Contains(got.Errs, "events_gone")
	require.True(y.T, admits || got.Code == 0, "%s: %s", line, got.Errs)
	if strings.HasPrefix(line, "stats") {
		got.Out = hourlyNote.ReplaceAllString(got.Out, "")
		got.Out = latencyColumns.ReplaceAllString(got.Out, "$1")
	}
	return answer{searchedPositions.ReplaceAllString(got.Out, ""), admits}
}

// After retention, an auditor gets the same answer to each question of the guide, or is told what it lacks. With an archive
// nothing lacks, except that verifying the database cannot cover the archive, and that the statistics keep only their counts.
func TestAuditGuideAfterRetention_Long(t *testing.T) {
	t.Parallel()
	for name, archiving := range map[string]bool{"without an archive": false, "with an archive": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			y := newAuditedYear(t, archiving)
			commands := auditQuestions(t)
			before := map[string]answer{}
			for question, line := range commands {
				require.Contains(t, auditAnswers, question)
				before[question] = y.ask(line)
				assert.Regexp(t, auditAnswers[question], before[question].items, question)
				assert.False(t, before[question].admits, question)
			}
			y.expireAll()
			require.Equal(t, "0", y.SQL(`select count(*) from leat.channel_minutes`), "the statistics are rolled up")
			for question, line := range commands {
				verb, _, _ := strings.Cut(line, " ")
				mustBeWhole := verb == "key" || archiving && verb != "verify"
				if after := y.ask(line); verb == "stats" {
					assert.Equal(t, answer{before[question].items, true}, after, question)
				} else if mustBeWhole || !after.admits {
					assert.Equal(t, before[question], after, question)
				}
			}
		})
	}
}
