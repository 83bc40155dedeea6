package cli

import (
	"context"
	"encoding/json"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/eventstore/domain"
)

func verifyCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "verify",
		Short: "Compare Leat's own views with the log; or verify the log's seals, a proof or an archive",
		Long: "Compare the catalog, queues, streams, points, dedup ids and statistics with the log. This changes nothing.\nExit code 3: they differ.\n\n" +
			"With --chain, compare the log with its seals. The digest of each seal covers all events before it. So the\n" +
			"command finds events that were changed, removed or added since, and says where. An attacker could rewrite\n" +
			"the whole chain. To find this too, keep a checkpoint or a digest in another system, and give it later.\n" +
			"--proof and --archive need no broker and no database.\n" +
			"Exit code 3: the verification has failed. Exit code 4: there are no seals (leat serve --seal makes them).\n\n" +
			"The comparison of read models leaves out mirror positions, latencies, the totals behind metrics, statistics\n" +
			"after retention or a skipped event, and the catalog after a partition was dropped by hand.",
		Example: `  leat verify
  leat verify --chain --expect 5e0c8c…
  leat verify --chain --key leat.pub --checkpoint january.txt
  leat verify --proof proof.json --key leat.pub
  leat verify --archive /backup/leat --key leat.pub --checkpoint january.txt`,
	}
	var v verifyFlags
	flags := cmd.Flags()
	flags.IntVar(&v.maxDifferences, "limit", 100, "show at most this many differences, 1 to 1000")
	flags.BoolVar(&v.fromViewCheckpoint, "from-checkpoint", false, "compare only the queues, and only from the recent copy of them at which a rebuild would start")
	flags.BoolVar(&v.chain, "chain", false, "compare the log with its seals")
	flags.StringVar(&v.expectedDigest, "expect", "", "with --chain: a digest that a seal must have")
	flags.StringVar(&v.proofFile, "proof", "", "verify this file of leat trace --proof; - is standard input")
	flags.StringVar(&v.archive, "archive", "", "verify the archive in this directory, or at s3://bucket/prefix")
	flags.StringArrayVar(&v.publicKeys, "key", nil, "a public key that must have signed the checkpoint, or a file with keys; may be repeated")
	flags.StringVar(&v.olderCheckpointFile, "checkpoint", "", "file with an older checkpoint; verify that the log has only grown since")
	c.runWithDatabaseMaintainer(cmd, v.verifyOnline)
	online := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		if err := v.check(cmd); err != nil {
			return err
		}
		switch v.trust, err = readTrustAnchors(cmd, v.publicKeys, v.olderCheckpointFile); {
		case err != nil:
			return err
		case flags.Changed("proof"):
			return verifyProof(cmd, c.printer(cmd), v.proofFile, v.trust)
		case flags.Changed("archive"):
			return verifyArchive(cmd.Context(), c.printer(cmd), v.archive, v.trust)
		}
		return online(cmd, args)
	}
	return cmd
}

// verifyFlags has the flags of leat verify.
type verifyFlags struct {
	maxDifferences                                          int
	fromViewCheckpoint, chain                               bool
	expectedDigest, proofFile, archive, olderCheckpointFile string
	publicKeys                                              []string
	trust                                                   trustAnchors
}

func (v *verifyFlags) check(cmd *cobra.Command) error {
	given := cmd.Flags().Changed
	_, bad := domain.ParseDigest(v.expectedDigest)
	switch {
	case v.maxDifferences < 1 || v.maxDifferences > 1000:
		return usageErrorf(cmd, "--limit must be from 1 to 1000")
	case v.expectedDigest != "" && (bad != nil || !v.chain):
		return usageErrorf(cmd, "--expect takes a digest of 64 hexadecimal digits, with --chain")
	case v.expectedDigest != "" && (given("proof") || given("archive") || given("key") || given("checkpoint")):
		return usageErrorf(cmd, "--expect does not go with --proof, --archive, --key or --checkpoint")
	case given("proof") && given("archive"):
		return usageErrorf(cmd, "give --proof or --archive, not both")
	}
	return nil
}

func (v *verifyFlags) verifyOnline(ctx context.Context, k databaseMaintainer, p printer) error {
	switch {
	case v.trust != trustAnchors{}:
		c, last, err := verifyCheckpoint(ctx, k, v.trust)
		if err != nil {
			return err
		}
		if last.Digest == "" {
			return checkpointMismatchError(ctx, k, v.trust)
		}
		return verifyChain(ctx, k, p, last.Digest, v.maxDifferences, &signedLogRange{c, last.To, v.trust, last.SinceTo})
	case v.chain:
		return verifyChain(ctx, k, p, v.expectedDigest, v.maxDifferences, nil)
	}
	return verifyViews(ctx, k, p, v.fromViewCheckpoint, v.maxDifferences)
}

// checkpointMismatchError returns the error for a signed checkpoint whose root hash matches none of the log's seals (stored
// hashes). That normally means tampering. If the log has no seals and no older checkpoint was given, it is only
// reported as unsealed, because release 1.2.0 signed the retained events of such logs.
func checkpointMismatchError(ctx context.Context, k databaseMaintainer, t trustAnchors) error {
	page, err := k.VerifyLog(ctx, "", "")
	switch {
	case err != nil:
		return err
	case page.Seals == 0 && len(page.Faults) == 0 && t.olderCheckpoint == nil:
		return errUnsealed
	}
	return errChainBroken
}

func verifyViews(ctx context.Context, k databaseMaintainer, p printer, fromCheckpoint bool, limit int) error {
	result, err := k.Verify(ctx, fromCheckpoint, limit)
	if err != nil {
		return err
	}
	if err := p.show(result, func(t *table) { differenceRows(t, result) }); err != nil {
		return err
	}
	for _, d := range result.Differences {
		var left struct{ Move string }
		if json.Unmarshal(d.View, &left) == nil && left.Move != "" { // a rebuild would not help
			return &exitError{exitDifferent, left.Move}
		}
	}
	if !result.Equal {
		return errViewsDiffer
	}
	return nil
}

func differenceRows(t *table, result api.VerifyResult) {
	missingRows(t, result.Missing, "a rebuild cannot bring them back")
	if result.Equal {
		t.row("the queue views match the log")
		return
	}
	t.row("MESSAGE", "SOURCE", "STATE")
	for _, d := range result.Differences {
		t.row(d.MessageID, "log", textOrDash(string(d.Log)))
		t.row("", "view", textOrDash(string(d.View)))
	}
}
