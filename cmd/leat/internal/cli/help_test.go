package cli

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"leat/api"
)

func TestHelpGroupsCommands(t *testing.T) {
	t.Parallel()
	help := command(t.Context(), "", "--help").Out
	require.Regexp(t, `\nConsume queues:\n  ack `, help)
	require.NotContains(t, help, "Additional Commands")
}

func TestCompletion(t *testing.T) {
	t.Parallel()
	const noFiles, files = ":4\n", ":0\n"
	for words, want := range map[string]string{
		"channel declare q --mode":         "standard\nfifo\n" + noFiles,
		"channel alter q --limit-overflow": "reject\ndeadLetterOldest\ndropOldest\n" + noFiles,
		"nack q 1 --action":                "retry\ndeadLetter\ndiscard\n" + noFiles,
		"status -o":                        "table\njson\n" + noFiles,
		"purge q --field":                  "purged\n" + noFiles,
		"nack q 1 --reason":                noFiles,
		"log --to":                         noFiles,
		"publish q --key":                  noFiles,
		"verify --key":                     files,
		"archive --to":                     files,
		"publish q --file":                 files,
		"config plan":                      files,
	} {
		require.Equal(t, want, completions(t, words), words)
	}
	require.Contains(t, completions(t, "log --kind"), "\nmessage.acked\n")
	require.Contains(t, completions(t, "trace 1 --scope"), "\nancestors\n")
	require.Contains(t, completions(t, "dlq list q --reason"), "retries_exhausted\n")
	require.Contains(t, completions(t, "poll q --field"), "\nreceipt\n")
}

func completions(t *testing.T, words string) string {
	t.Helper()
	return command(t.Context(), "", append(strings.Fields("__complete "+words), "")...).Out
}

// The values that a shell offers belong to flags that exist.
func TestCompletedFlagsExist(t *testing.T) {
	t.Parallel()
	left := flagValues()
	var visit func(cmd *cobra.Command)
	visit = func(cmd *cobra.Command) {
		cmd.LocalFlags().VisitAll(func(flag *pflag.Flag) {
			delete(left, flag.Name)
			delete(left, currentName(cmd)+" --"+flag.Name)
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
	err := unwell(api.Examination{Checks: []api.Check{{Name: "schema", OK: true}, {Name: "queues"}, {Name: "queues"}, {Name: "disk"}}})
	require.ErrorContains(t, err, "these checks failed: queues, disk;")
	require.Equal(t, exitFailed, exitCode(err))
}
