package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"leat/api"
	httpapi "leat/api/http"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/evidence"
	"leat/eventstore/safefile"
)

var errNoCheckpoint = &exitError{exitNoResult, "the log has no checkpoint yet, because it has no new event to seal"}

// trustAnchors holds the trust anchors for a verification: public keys and an older checkpoint. Either may be nil.
type trustAnchors struct {
	publicKeys      *evidence.Trusted
	olderCheckpoint *evidence.Checkpoint
}

// readTrustAnchors loads the trust anchors for a verification: public keys, each given literally or as a file name, and an
// older checkpoint from a file.
func readTrustAnchors(cmd *cobra.Command, keys []string, checkpoint string) (t trustAnchors, err error) {
	for i, key := range keys {
		if text, err := readInput(cmd, key); err == nil {
			keys[i] = string(text)
		} else if strings.Count(key, "+") < 2 {
			return t, usageErrorf(cmd, "--key takes a public key, or a file with one: %v", err)
		}
	}
	if len(keys) > 0 {
		if t.publicKeys, err = evidence.Trust(keys...); err != nil {
			return t, usageErrorf(cmd, "--key: %v", err)
		}
	}
	if !cmd.Flags().Changed("checkpoint") {
		return t, nil
	}
	text, err := readInput(cmd, checkpoint)
	if err != nil {
		return t, usageErrorf(cmd, "--checkpoint: %v", err)
	}
	var holder struct { // the checkpoint may be embedded in a JSON proof or API response
		Checkpoint         string
		Proofs, Extensions []struct{ Checkpoint string }
	}
	if json.Unmarshal(text, &holder) != nil {
		holder.Checkpoint = string(text)
	} else if all := slices.Concat(holder.Proofs, holder.Extensions); len(all) > 0 {
		holder.Checkpoint = all[len(all)-1].Checkpoint // in a valid proof, the last checkpoint extends the others
	}
	older, err := evidence.ParseCheckpoint(holder.Checkpoint)
	if err != nil {
		return t, usageErrorf(cmd, "--checkpoint: %v", err)
	}
	if t.publicKeys != nil { // accept an unknown key, which may be retired, but not a bad signature of a trusted one
		if _, err := t.publicKeys.Open(holder.Checkpoint); err != nil && !errors.Is(err, evidence.ErrUnknownKey) {
			return t, verificationFailure(fmt.Errorf("%s: %w", checkpoint, err))
		}
	}
	t.olderCheckpoint = &older
	return t, nil
}

func (t trustAnchors) olderTreeSize() int64 {
	if t.olderCheckpoint == nil {
		return 0
	}
	return t.olderCheckpoint.Size
}

// verificationFailure gives a failed verification its exit code.
func verificationFailure(err error) error {
	return &exitError{exitDifferent, terminalSafe(err.Error())}
}

// proofParseError describes a proof's parse error without mentioning Go types.
func proofParseError(text []byte, err error) error {
	if fault := httpapi.ExplainJSON(text, err); !errors.Is(fault, err) {
		err = fmt.Errorf("this is not a proof of leat trace --proof: %w", fault)
	}
	return verificationFailure(err)
}

// writeProof prints the proof of a message, or writes it to a file.
func (c *call) writeProof(id domain.MessageID, checkpoint string) error {
	t, err := c.readProofAnchors(checkpoint)
	if err != nil {
		return err
	}
	proof, err := c.broker.Proof(c.ctx(), id, t.olderTreeSize())
	if err != nil {
		return err
	}
	if proof.Truncated {
		c.cmd.PrintErrln("leat: the proof lacks some events: the family is very large, the log has a gap, or an earlier release has sealed them")
	}
	return c.saveProof(proof, countWithheld(proof))
}

// readProofAnchors reads the file with an earlier checkpoint that a new proof must be consistent with. It rejects --field,
// since a proof is valid only as a whole.
func (c *call) readProofAnchors(checkpoint string) (trustAnchors, error) {
	if c.field != nil {
		return trustAnchors{}, usageErrorf(c.cmd, "--field cannot be given with --proof: a proof is only valid as a whole")
	}
	return readTrustAnchors(c.cmd, nil, checkpoint)
}

// saveProof prints a proof, or writes it to a file. withheld is the number of events of which it withholds fields.
func (c *call) saveProof(proof any, withheld int) error {
	text, err := json.MarshalIndent(proof, "", " ")
	if err != nil {
		return err
	}
	if withheld > 0 {
		c.cmd.PrintErrf("leat: the proof withholds fields of %d events: they are sealed together with those of other messages, or you may not read them\n", withheld)
	}
	text = append(text, '\n')
	if len(c.args) > 1 {
		return safefile.Overwrite(c.args[1], safefile.Bytes(text))
	}
	_, err = c.out.Write(text)
	return err
}

// countWithheld counts the events of which a proof withholds a field.
func countWithheld(proof api.Proof) (n int) {
	for _, e := range proof.Events {
		for _, field := range e.Fields {
			if field.Withheld != nil {
				n++
				break
			}
		}
	}
	return n
}

func verifyProof(cmd *cobra.Command, p printer, file string, t trustAnchors) error {
	if t.publicKeys == nil {
		return usageErrorf(cmd, "--proof needs --key, the public key that leat log key prints")
	}
	text, err := readInput(cmd, file)
	if err != nil {
		return err
	}
	if evidence.IsFlowProof(text) {
		return verifyFlowProof(p, text, t)
	}
	proof, err := evidence.ParseProof(text)
	if err != nil {
		return proofParseError(text, err)
	}
	v, err := proof.Verify(t.publicKeys, t.olderCheckpoint)
	if err != nil {
		return verificationFailure(fmt.Errorf("the proof is not valid: %w", err))
	}
	return p.show(v, func(table *table) {
		table.row(fmt.Sprintf("the proof of message %d is valid", v.MessageID))
		if v.Truncated {
			table.row("it is truncated: it lacks some events of the message's lineage")
		}
		t.addCheckpointRows(table, &v.Checkpoint, v.ErasuresSince)
		table.row("")
		verifiedEventRows(table, v.Events)
	})
}

func verifiedEventRows(t *table, events []evidence.VerifiedEvent) {
	t.row("POSITION", "TIME", "EVENT", "CHANNEL", "MESSAGES", "CLIENT", "DETAIL")
	for i := range events {
		e := &events[i]
		t.row(e.Position, e.At, terminalSafe(e.Kind), textOrDash(e.Channel), verifiedMessagesText(e), textOrDash(e.Actor), verifiedDetailText(e))
	}
}

func verifiedMessagesText(e *evidence.VerifiedEvent) string {
	switch {
	case len(e.Ranges) > 0 || len(e.Messages) > 3:
		return "a batch"
	case len(e.Messages) == 0:
		return emptyCell
	}
	return strings.Trim(fmt.Sprint(e.Messages), "[]")
}

func verifiedDetailText(e *evidence.VerifiedEvent) string {
	switch {
	case len(e.Erased) > 0 && len(e.Withheld) > 0:
		return "erased: " + strings.Join(e.Erased, ", ") + "; withheld: " + strings.Join(e.Withheld, ", ")
	case len(e.Erased) > 0:
		return "erased: " + strings.Join(e.Erased, ", ")
	case len(e.Withheld) > 0:
		return "withheld: " + strings.Join(e.Withheld, ", ")
	case len(e.Bytes()) > 0:
		return fmt.Sprintf("%d bytes; -o json shows them", len(e.Bytes()))
	}
	if !strings.HasPrefix(e.Kind, "message.") {
		return emptyCell
	}
	return eventReason(e.Event)
}

// addCheckpointRows adds table rows that say which signed checkpoints the verification relied on.
func (t trustAnchors) addCheckpointRows(table *table, c *evidence.Checkpoint, erasures *int) {
	if c != nil {
		table.row(fmt.Sprintf("checkpoint: %s, %d events", terminalSafe(c.Origin), c.Size))
		if c.Previous != "" {
			table.row("restored from: " + terminalSafe(c.Previous))
		}
	}
	if t.olderCheckpoint != nil {
		table.row(fmt.Sprintf("the log has only grown since the given checkpoint of %d events", t.olderCheckpoint.Size))
		if erasures != nil {
			table.row(fmt.Sprintf("erasures since that checkpoint: %d", *erasures))
		}
	} else if t.publicKeys == nil {
		table.row("no signature was checked: give --key or --checkpoint")
	}
}

func verifyArchive(ctx context.Context, p printer, dir string, t trustAnchors) error {
	if err := archive.Reach(ctx, dir); err != nil {
		return err
	}
	done := showSpinner("verifying")
	v, err := archive.Verify(ctx, archive.VerifyConfig{Dir: dir, Keys: t.publicKeys, Checkpoint: t.olderCheckpoint})
	done()
	if err != nil {
		if ctx.Err() != nil || errors.Is(err, archive.ErrUnavailable) { // a cancellation or an outage is no evidence of tampering
			return err
		}
		if _, only := err.(*domain.Error); only && isArchiveDamaged(err) { //nolint:errorlint // joined with another error, it has ended the check early
			err = fmt.Errorf("%w The %d events of the other files match their Merkle trees; the seals and erasures in between are unchecked. "+
				"Put the file back, or run leat archive --repair if the log still has its events", err, v.Events)
		}
		return verificationFailure(err)
	}
	err = p.show(v, func(table *table) {
		table.row(fmt.Sprintf("the archive matches its seals: %d events in %d files, complete from position %d to %d", v.Events, v.Files, v.From, v.To))
		if v.Erased > 0 {
			table.row(fmt.Sprintf("erasures have rewritten %d events", v.Erased))
		}
		for _, gap := range v.Missing {
			table.row(fmt.Sprintf("positions %d to %d are missing: the log was restored without their damaged file", gap[0], gap[1]))
		}
		for _, name := range v.Unindexed {
			table.row("the index of " + name + " is missing or damaged, which slows lookups: run leat archive --index")
		}
		t.addCheckpointRows(table, v.Checkpoint, v.ErasuresSince)
		for _, name := range v.UncheckedReceipts {
			table.row("only a receipt confirms the erasures in " + name + ", and it was not checked: give --key")
		}
	})
	if err == nil && t.olderCheckpoint != nil && len(v.UncheckedReceipts) > 0 {
		return &exitError{exitNoResult, "a checkpoint cannot confirm the erasures in " + strings.Join(v.UncheckedReceipts, ", ") + ": give --key too"}
	}
	if err == nil && len(v.Unproven) > 0 {
		return &exitError{exitNoResult, "an earlier release has erased messages in " + strings.Join(v.Unproven, ", ") +
			", and the archive has no digest of the result yet: run leat archive again"}
	}
	return err
}

// verifyCheckpoint checks the last checkpoint of a log, and returns it with the position that it covers.
func verifyCheckpoint(ctx context.Context, k databaseMaintainer, t trustAnchors) (c evidence.Checkpoint, last api.LogCheckpoint, err error) {
	if last, err = k.Checkpoint(ctx, t.olderTreeSize()); err != nil {
		return c, last, err
	}
	if last.Checkpoint == "" && t.olderCheckpoint == nil {
		return c, last, errNoCheckpoint
	}
	c, err = evidence.ParseCheckpoint(last.Checkpoint)
	if t.publicKeys != nil {
		c, err = t.publicKeys.Open(last.Checkpoint)
	}
	if err == nil && t.olderCheckpoint != nil {
		err = c.Extends(*t.olderCheckpoint, last.Consistency)
	}
	if err != nil {
		return c, last, verificationFailure(err)
	}
	return c, last, nil
}
