package main

import (
	"context"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/eventstore"
)

func verifyCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "verify",
		Short: "Compare the read models with the log, or with --chain the log with its seals",
		Long: "Compare the catalog, queues, streams, points, dedup ids and statistics with the log. This changes nothing.\nExit code 3: they differ.\n\n" +
			"With --chain, compare the log with its seals. The digest of each seal covers all events before it. So the\n" +
			"command finds events that were changed, removed or added since, and says where. An attacker could rewrite\n" +
			"the whole chain. To find this too, keep the last digest in another system, and give it with --expect later.\n" +
			"Exit code 3: the log differs from its seals. Exit code 4: there are no seals (leat serve --seal makes them).",
		Example: `  leat verify
  leat verify --chain -o json | tee chain.json
  leat verify --chain --expect 5e0c8c…`,
	}
	limit := cmd.Flags().Int("limit", 100, "show at most this many differences, 1 to 1000")
	fromCheckpoint := cmd.Flags().Bool("from-checkpoint", false, "compare only the queues, with the events after the last checkpoint")
	chain := cmd.Flags().Bool("chain", false, "compare the log with its seals")
	expect := cmd.Flags().String("expect", "", "with --chain: a digest that a seal must have")
	c.onViews(cmd, func(ctx context.Context, k keeper, p printer) error {
		if *limit < 1 || *limit > 1000 {
			return wrongUsage(cmd, "--limit must be from 1 to 1000")
		}
		if *expect != "" {
			if _, err := eventstore.ParseDigest(*expect); err != nil || !*chain {
				return wrongUsage(cmd, "--expect takes a digest of 64 hexadecimal digits, with --chain")
			}
		}
		if *chain {
			return verifyChain(ctx, k, p, *expect, *limit)
		}
		return verifyViews(ctx, k, p, *fromCheckpoint, *limit)
	})
	return cmd
}

func verifyViews(ctx context.Context, k keeper, p printer, fromCheckpoint bool, limit int) error {
	done := spin("verifying")
	result, err := k.Verify(ctx, fromCheckpoint, limit)
	done()
	if err != nil {
		return err
	}
	if err := p.show(result, func(t *table) { differences(t, result) }); err != nil {
		return err
	}
	if !result.Equal {
		return errDifferent
	}
	return nil
}

func differences(t *table, result api.VerifyResult) {
	if result.Equal {
		t.row("the queue views match the log")
		return
	}
	t.row("MESSAGE", "SOURCE", "STATE")
	for _, d := range result.Differences {
		t.row(d.MessageID, "log", orNone(string(d.Log)))
		t.row("", "view", orNone(string(d.View)))
	}
}
