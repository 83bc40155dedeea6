package cli

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
)

func TestHelpGroupsCommands(t *testing.T) {
	t.Parallel()
	help := command(t.Context(), "", "--help").Out
	require.Regexp(t, `\nConsume queues:\n  ack `, help)
	require.Regexp(t, `\nIntegrate with other systems:\n  mirror .*\n  relay .*\n\nReference:\n`, help)
	require.NotContains(t, help, "Additional Commands")
}

func TestHelpShowsSwitchesPlainly(t *testing.T) {
	t.Parallel()
	for _, words := range []string{"--help", "consume --help", "help consume", "channel", "completion bash --help"} {
		help := command(t.Context(), "", strings.Fields(words)...).Out
		require.Regexp(t, `-h, --help +help for \w+\n`, help, words)
		require.NotContains(t, help, "[=true|false]", words)
	}
}

func TestCompletion(t *testing.T) {
	t.Parallel()
	const noFiles, files = ":4\n", ":0\n"
	for words, want := range map[string]string{
		"channel declare q --mode":         "standard\nfifo\n" + noFiles,
		"channel alter q --limit-overflow": "reject\ndeadLetterOldest\ndropOldest\n" + noFiles,
		"nack q 1 --action":                "retry\ndeadLetter\ndiscard\n" + noFiles,
		"status -o":                        "table\njson\ncsv\ncsv-semicolon\n" + noFiles,
		"purge q --field":                  "event\nheld\ninFlight\npurged\ntoId\nwarning\n" + noFiles,
		"nack q 1 --reason":                noFiles,
		"log --to":                         noFiles,
		"publish q --key":                  noFiles,
		"verify --key":                     files,
		"restore --pseudonym-key":          files,
		"release --consumer":               noFiles,
		"archive --to":                     files,
		"publish q --file":                 files,
		"config plan":                      files,
	} {
		require.Equal(t, want, completions(t, words), words)
	}
	require.Contains(t, completions(t, "log --kind"), "\nmessage.acked\n")
	require.Contains(t, completions(t, "trace 1 --scope"), "\nancestors\n")
	require.Contains(t, completions(t, "dead-letters list q --reason"), "retries_exhausted\n")
	require.Contains(t, completions(t, "dead-letters return q --reason"), "retries_exhausted\n")
	require.Contains(t, completions(t, "poll q --field"), "\nreceipt\n")
}

func TestCompletionAsksTheBroker(t *testing.T) {
	t.Parallel()
	responses := map[string]string{
		"/v1/consumers?channel=q&limit=1000": `{"consumers":[{"consumer":"web@host-2","connections":[{"client":"10.0.0.7:5123"},{"client":"[::1]:80"}]},
			{"consumer":"billing"},{"consumer":""},{"consumer":"a\n:0"}]}`,
		"/v1/streams/s/points": `{"points":[{"point":"revenue"}]}`,
		"/v1/users":            `{"users":[{"name":"ann"}]}`,
		"/v1/schedules":        `{"schedules":[{"schedule":"nightly"}]}`,
	}
	broker := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprint(w, responses[r.URL.RequestURI()])
	}))
	defer broker.Close()
	for words, want := range map[string]string{
		"release q --consumer":       "billing\nweb@host-2\n:4\n",
		"disconnect q":               "billing\nweb@host-2\n:4\n",
		"disconnect q web --address": "10.0.0.7:5123\n[::1]:80\n:4\n",
		"tail s --point":             "revenue\n:4\n",
		"log --actor":                "ann\n:4\n",
		"user show":                  "ann\n:4\n",
		"schedule run":               "nightly\n:4\n",
		"tail other --point":         ":1\n",
	} {
		require.Equal(t, want, completions(t, "--url "+broker.URL+" "+words), words)
	}
}

func completions(t *testing.T, words string) string {
	t.Helper()
	return command(t.Context(), "", append(strings.Fields("__complete "+words), "")...).Out
}

// A shell completes each argument, unless it is listed here, and each flag whose help says that it takes a channel.
func TestEverythingIsCompleted(t *testing.T) {
	t.Parallel()
	freeForm := strings.Fields("offset receipt message-id payload|- routing-key key name id link republish-id")
	takesChannel := regexp.MustCompile(`^(\w+ )?(channel|queue|stream|exchange) (that|to which|for|of)\b|\bthis (channel|queue|stream|exchange)\b`)
	broker := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprint(w, `{"channels":[{"name":"some-queue","kind":"queue"},{"name":"some-stream","kind":"stream"}],"users":[{"name":"some"}],
			"points":[{"point":"some"}],"consumers":[{"consumer":"some"}],"schedules":[{"schedule":"some"}],"relays":[{"relay":"some"}],
			"mirrors":[{"mirror":"some"}],"projections":[{"name":"some"}]}`)
	}))
	defer broker.Close()
	var visit func(cmd *cobra.Command)
	visit = func(cmd *cobra.Command) {
		for _, below := range cmd.Commands() {
			visit(below)
		}
		words := "--url " + broker.URL + strings.TrimPrefix(cmd.CommandPath(), "leat")
		cmd.LocalFlags().VisitAll(func(flag *pflag.Flag) {
			if strings.HasPrefix(flag.Value.Type(), "string") && takesChannel.MatchString(flag.Usage) {
				assert.NotEqual(t, ":4\n", completions(t, words+" --"+flag.Name), "%s --%s: %s", cmd.CommandPath(), flag.Name, flag.Usage)
			}
		})
		for _, argument := range strings.Fields(cmd.Use)[1:] {
			name := strings.Trim(argument, "<>[].")
			if !cmd.HasSubCommands() && name != "context" && !slices.Contains(freeForm, name) { // contexts come from the user's own file
				assert.Regexp(t, "^some|^:0\n", completions(t, words), "%s: %s", cmd.CommandPath(), argument)
			}
			words += " x"
		}
	}
	visit(Root())
}

// The values that a shell offers belong to flags that exist.
func TestCompletedFlagsExist(t *testing.T) {
	t.Parallel()
	left := enumFlagChoices()
	var visit func(cmd *cobra.Command)
	visit = func(cmd *cobra.Command) {
		cmd.LocalFlags().VisitAll(func(flag *pflag.Flag) {
			delete(left, flag.Name)
			delete(left, canonicalCommandPath(cmd)+" --"+flag.Name)
		})
		for _, below := range cmd.Commands() {
			visit(below)
		}
	}
	visit(Root())
	require.Empty(t, left)
}

func TestDoctorNamesTheFailedChecks(t *testing.T) {
	t.Parallel()
	err := failedChecksError(api.Examination{Checks: []api.Check{{Name: "schema", OK: true}, {Name: "queues"}, {Name: "queues"}, {Name: "disk"}}})
	require.ErrorContains(t, err, "these checks failed: queues, disk;")
	require.Equal(t, exitFailed, exitCode(err))
}
