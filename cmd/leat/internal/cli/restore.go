package cli

import (
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"leat/api/server"
	"leat/eventstore/archive"
	"leat/eventstore/literal"
)

func restoreCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "restore",
		Short: "Restore an archive into an empty database, or a dump into a new data folder",
		Long: "Load an archive into an empty database or data folder, verify it against its seals, and rebuild the catalog,\n" +
			"queues, dead letters, streams and points. Repeat the command to resume after an interruption.\n" +
			"It lists the credentials that have to be set again.\n\n" +
			"With --dump, fill a new data folder from the output of pg_dump, in the custom (-Fc), tar or directory format. The\n" +
			"file may be gzipped. Passwords, tokens and your application's tables are restored too, but not your own database\n" +
			"roles and grants. If the dump is damaged, the folder is left without a database. A dump without compression has\n" +
			"no checksums, so changed bytes are noticed only in the sealed log; --skip-damaged accepts them.\n\n" +
			"With --skip-damaged, the events of a damaged archive file become a gap in the log:\n\n" +
			"  - Queries that need its events fail with events_gone. Find, trace, verify and doctor go on, and name the gap.\n" +
			"  - Messages published in it are lost, with their later copies in queues. Messages acked in it are redelivered.\n" +
			"  - Users deleted in it return, and channels declared in it get default policies. Apply your configuration again.\n" +
			"  - A stream that has lost messages begins after the last of them. Consumers that were behind get offset_gone.\n" +
			"  - Entities keep their other messages. One that lacks a version between them fails to update with history_trimmed.\n" +
			"    One whose last messages were in the gap is back at an earlier version, and updates from there.\n" +
			"  - The log keeps its ID, unless the command says otherwise.\n" +
			"  - Later events get new seals, so the original's later checkpoints no longer verify. Start a new archive.",
		Example: `  leat restore --archive /backup/leat --data restored
  leat restore --archive /backup/leat --database-url postgres://db/leat --until 2026-01-01T00:00:00Z
  leat restore --dump leat.dump --data restored --signing-key keys/signing.key --pseudonym-key keys/pseudonym.key`,
	}
	var (
		config server.Config
		from   archive.RestoreConfig
		until  asOfFlag
		dump   string
	)
	flags := cmd.Flags()
	flags.StringVar(&from.Dir, "archive", "", "directory of the archive, or s3://bucket/prefix")
	flags.StringVar(&dump, "dump", "", "file or directory that pg_dump has written, instead of --archive; needs --data")
	flags.StringVar(&config.SigningKey, "signing-key", "", "with --dump: file with the signing key of the original, which is copied into --data")
	flags.StringVar(&config.DatabaseURL, "database-url", "", "URL of an empty database, as its owner")
	flags.StringVar(&config.Data, "data", "", "data directory of an embedded PostgreSQL, instead of --database-url")
	flags.Var(&until, "until", "restore the commands that were complete at this position, at this time, or this long ago (default: all)")
	flags.BoolVar(&from.Reseal, "reseal", false, "accept events that do not match their seals, and drop the seals from there on")
	flags.BoolVar(&from.SkipDamaged, "skip-damaged", false, "go on without the events of missing or damaged files, which leaves a gap in the log; "+
		"with --dump, accept a log that does not match its seals")
	flags.StringVar(&config.TokenFile, "new-token-file", "", "file for a new token of an administrator, if there are users (default: admin.token in --data, or in the current folder)")
	flags.Var(newParsedFlag(&from.PseudonymKey, "", readPseudonymKey), "pseudonym-key",
		"file with the pseudonym key of the original database, so that erased keys keep their versions")
	rejectRepeatedOrEmpty(cmd, "archive", "until", "dump", "signing-key")
	rejectRepeatedFlags(cmd, "database-url", "data")
	bindFlagsToEnv(flags, "database-url", "data")
	cmd.RunE = func(cmd *cobra.Command, _ []string) (err error) {
		if err := checkRestoreFlags(cmd, &config); err != nil {
			return err
		}
		if config.DatabaseURL == "" {
			ignoreLibpqVariables()
		}
		progress, done := stepProgress(cmd)
		from.Until = until.position
		from.UntilTime = until.Time
		var reached restoreProgress
		from.Progress = func(step string, done, total int64) {
			reached = restoreProgress{step, done, total}
			progress(step, done, total)
		}
		config.Logger = newLogger(os.Stderr, slog.LevelWarn)
		var result archive.Restored
		if dump != "" {
			result, err = server.RestoreDump(cmd.Context(), config, dump, from.PseudonymKey, from.SkipDamaged)
		} else {
			result, err = server.Restore(cmd.Context(), config, from)
		}
		done()
		if err != nil && dump == "" {
			return withInterruptionNote(err, reached.text(), "it keeps what it has loaded, and "+batchInFlight, "run the command again to resume it")
		} else if err != nil {
			return withInterruptionNote(err, "the restore is incomplete", "run the command again, which starts it over")
		}
		return c.printer(cmd).show(result, func(t *table) { addRestoredRows(t, result) })
	}
	return cmd
}

func addRestoredRows(t *table, result archive.Restored) {
	t.row(fmt.Sprintf("Restored positions %d to %d, as of %s. Streams have the new epoch %d.",
		result.From, result.To, result.At.Format(timeLayout), result.Epoch))
	for _, note := range result.Notes {
		t.row(terminalSafe(note))
	}
}

// restoreProgress is the last progress that the restore of an archive has reported.
type restoreProgress struct {
	step        string
	done, total int64
}

func (p restoreProgress) text() string {
	switch p.step {
	case "":
		return "the restore is incomplete"
	case "loading":
		return fmt.Sprintf("the restore is incomplete, with %d of %s loaded", p.done, pluralize(p.total, "event"))
	default:
		return fmt.Sprintf("the restore is incomplete, at %d%% of the step %q", 100*p.done/max(p.total, 1), p.step)
	}
}

// checkRestoreFlags requires one source and one target that go together, and completes config.
func checkRestoreFlags(cmd *cobra.Command, config *server.Config) error {
	if config.DatabaseURL != "" && config.Data != "" { // a flag wins over the environment
		if config.Data == os.Getenv("LEAT_DATA") {
			config.Data = ""
		} else if config.DatabaseURL == os.Getenv("LEAT_DATABASE_URL") {
			config.DatabaseURL = ""
		}
	}
	switch given := cmd.Flags().Changed; {
	case given("archive") == given("dump"):
		return usageErrorf(cmd, "name the folder of the archive with --archive, or else a dump with --dump")
	case given("dump") && config.Data == "":
		return usageErrorf(cmd, "--dump needs a new data folder in --data; for a server of your own, use pg_restore")
	case given("dump") && (given("until") || given("reseal")):
		return usageErrorf(cmd, "--until and --reseal are only for --archive")
	case given("archive") && given("signing-key"):
		return usageErrorf(cmd, "--signing-key is only for --dump; give the key to leat serve instead")
	case (config.DatabaseURL == "") == (config.Data == ""):
		return usageErrorf(cmd, "give either --database-url (LEAT_DATABASE_URL) or --data (LEAT_DATA)")
	case config.TokenFile == "":
		config.TokenFile = filepath.Join(config.Data, "admin.token")
	}
	return nil
}

// readPseudonymKey reads a file with hexadecimal digits, as psql prints a bytea. The name "" stands for no key.
func readPseudonymKey(file string) ([]byte, error) {
	if file == "" {
		return nil, nil
	}
	text, err := literal.ReadFile(file)
	if err != nil {
		return nil, err
	}
	key, err := hex.DecodeString(strings.TrimPrefix(strings.TrimSpace(string(text)), `\x`))
	if err != nil || len(key) != 32 {
		return nil, errors.New("must name a file with 64 hexadecimal digits")
	}
	return key, nil
}
