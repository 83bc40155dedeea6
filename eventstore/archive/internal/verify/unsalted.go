package verify

import (
	"cmp"
	"context"
	"fmt"

	"leat/eventstore"
	"leat/eventstore/archive/internal/eventdata"
	"leat/eventstore/archive/internal/logrows"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// checkChain checks that the archive's seals (digests of ranges of events) form an unbroken hash chain. It also
// verifies two groups of events against their recorded digests: those sealed by earlier releases, and those that
// retention preserved from dropped ranges.
func (v *Verifier) checkChain(ctx context.Context) error {
	m := &v.manifest
	seals, broken, err := v.chain.Link(domain.ChainPoint{To: v.Result.From - 1, Digest: m.Files[0].Previous}, m.End())
	if err != nil {
		return v.fileChangedError(v.fileIndexOf(broken), "%w", err)
	}
	if n := len(seals); n > 0 && seals[n-1].To >= v.treeStart {
		return v.fileChangedError(len(m.Files)-1, "the seals of the positions %d to %d are missing", seals[n-1].From, seals[n-1].To)
	}
	if len(v.unsaltedFiles) == 0 && !m.Files[0].Kept() {
		return nil
	}
	survey, err := logrows.NewSurvey(ctx, v.dir, m.Files, v.Result.From, func(int64) {})
	if err == nil {
		err = survey.IdentifyAll(v.dir, m.Files)
	}
	if err != nil {
		return err
	}
	c := unsaltedCheck{Verifier: v, survey: survey, guessedChannels: survey.Guess(), pendingSeals: seals}
	for i := range m.Files {
		if v.unsaltedFiles[i] && !m.Files[i].Kept() {
			if err := c.checkFile(ctx, i); err != nil {
				return err
			}
		}
	}
	if len(c.pendingSeals) > 0 {
		return v.fileChangedError(v.fileIndexOf(c.pendingSeals[0].From), "the events of the positions %d to %d are gone", c.pendingSeals[0].From, c.pendingSeals[0].To)
	}
	return c.checkRetainedEvents(ctx)
}

// unsaltedCheck verifies events that earlier releases hashed without salts. It converts archive lines into database
// rows, as a restore does, and compares each sealed range of rows with its recorded digest.
type unsaltedCheck struct {
	*Verifier
	survey          *logrows.Survey
	guessedChannels []eventstore.GuessedChannel
	pendingSeals    []domain.Seal // seals still to check

	rows            [][][]byte // rows of the current seal
	rangeHasErasure bool       // an event in the sealed range being checked was erased
}

func (c *unsaltedCheck) checkFile(ctx context.Context, i int) error {
	f := &c.manifest.Files[i]
	_, open, err := f.OpenTree(c.dir)
	if err != nil {
		return err
	}
	err = f.Each(c.dir, func(e *wire.Event, _ []byte) error {
		if open.At(e.Position) != nil {
			return nil
		}
		if err := c.checkSealsUpTo(i, e.Position-1); err != nil {
			return err
		}
		if len(c.pendingSeals) == 0 || e.Position < c.pendingSeals[0].From {
			return c.fileChangedError(i, "event %d was not sealed", e.Position)
		}
		c.rangeHasErasure = c.rangeHasErasure || eventdata.IsErased(e)
		return cmp.Or(c.addRow(i, e), ctx.Err())
	})
	if err != nil {
		return err
	}
	return c.checkSealsUpTo(i, f.To)
}

func (c *unsaltedCheck) addRow(i int, e *wire.Event) error {
	channel := c.survey.ChannelOf(e)
	if channel == nil && e.Channel != "" {
		return c.fileChangedError(i, "event %d has a channel that was never declared", e.Position)
	}
	var row logrows.Rows
	e.Kind = eventdata.CurrentKind(e)
	row.Add(e, eventdata.OrZero(channel).ID)
	c.rows = append(c.rows, row.Columns())
	return nil
}

// checkSealsUpTo verifies the digests of the sealed ranges that end at or before a position. Some erasures did not keep the
// digests of the erased content. A range that they affect is accepted if the log has recorded the file's checksum.
func (c *unsaltedCheck) checkSealsUpTo(i int, to domain.Position) error {
	f := &c.manifest.Files[i]
	for ; len(c.pendingSeals) > 0 && c.pendingSeals[0].To <= to; c.pendingSeals, c.rows, c.rangeHasErasure = c.pendingSeals[1:], nil, false {
		seal := c.pendingSeals[0]
		_, noted := c.rangesByChecksum[f.SHA256]
		switch {
		case c.rangeHasErasure && noted, c.chain.Matches(seal, c.rows, f.SealEnds, c.guessedChannels):
		case c.rangeHasErasure && i >= len(c.manifest.Files)-1 || c.rangeHasErasure && f.Erased > c.Result.To:
			c.markUnproven(f)
		default:
			return c.fileChangedError(i, "positions %d to %d do not match their seal", seal.From, seal.To)
		}
	}
	return nil
}

// CheckBegin verifies that any events missing at the start of the archive were dropped by retention.
func (v *Verifier) CheckBegin(context.Context) error {
	first := &v.manifest.Files[0]
	for position, d := range v.drops {
		if d.To == v.Result.From-1 && (len(d.Kept) > 0) == first.Kept() && (!first.Kept() || position == first.Seal) {
			return nil
		}
	}
	if first.From == 1 && !first.Kept() {
		return nil
	}
	return fmt.Errorf("the archive lacks its first files, or the log.dropped event that describes the state before position %d: "+
		"it was changed, or leat archive has to run again", v.Result.From)
}

// checkRetainedEvents verifies the events that retention preserved when it dropped the start of the log, against the digests that
// the log.dropped event lists for them. The Merkle tree alone cannot tell which events should have been preserved.
func (c *unsaltedCheck) checkRetainedEvents(ctx context.Context) error {
	if !c.manifest.Files[0].Kept() {
		return nil
	}
	k := retainedEventsCheck{unsaltedCheck: c, pendingBlocks: c.drops[c.manifest.Files[0].Seal].Kept, leaves: map[domain.Position]domain.Digest{}}
	for i := 0; i < len(c.manifest.Files) && c.manifest.Files[i].Kept(); i++ {
		if err := k.checkFile(ctx, i); err != nil {
			return err
		}
	}
	return k.checkBlocksUpTo(c.Result.From)
}

type retainedEventsCheck struct {
	*unsaltedCheck
	pendingBlocks []domain.Block // digests of ranges of retained events, from log.dropped, still to check
	leaves        map[domain.Position]domain.Digest
}

func (k *retainedEventsCheck) checkFile(ctx context.Context, i int) error {
	f := &k.manifest.Files[i]
	_, open, err := f.OpenTree(k.dir)
	if err != nil {
		return err
	}
	return f.Each(k.dir, func(e *wire.Event, _ []byte) error {
		if err := k.checkBlocksUpTo(e.Position - 1); err != nil {
			return err
		}
		if len(k.pendingBlocks) == 0 {
			return k.fileChangedError(i, "retention has not kept event %d", e.Position)
		}
		if s := open.At(e.Position); s != nil {
			leaf, _ := s.Hash(e) // cannot fail: this event has already been verified
			k.leaves[e.Position] = domain.Digest(leaf)
		} else {
			k.rangeHasErasure = k.rangeHasErasure || eventdata.IsErased(e)
		}
		return cmp.Or(k.addRow(i, e), ctx.Err())
	})
}

// checkBlocksUpTo checks the digests of the event blocks that end at or before a position. If an erasure left no digest to
// check, the file checksum in the log has to suffice.
func (k *retainedEventsCheck) checkBlocksUpTo(to domain.Position) error {
	for ; len(k.pendingBlocks) > 0 && k.pendingBlocks[0].To <= to; k.pendingBlocks, k.rows, k.rangeHasErasure = k.pendingBlocks[1:], nil, false {
		block := k.pendingBlocks[0]
		i := k.fileIndexOf(k.pendingBlocks[0].To)
		f := &k.manifest.Files[i]
		switch _, noted := k.rangesByChecksum[f.SHA256]; {
		case int64(len(k.rows)) != block.Events:
			return k.fileChangedError(i, "it has %d events up to position %d, but retention has kept %d", len(k.rows), block.To, block.Events)
		case k.rangeHasErasure && noted, k.chain.MatchesKept(block, k.rows, k.leaves):
		case k.rangeHasErasure && f.Erased > 0 && !k.rewrittenFileEnds[f.To]:
			k.markUnproven(f)
		default:
			return k.fileChangedError(i, "the events up to position %d are not those that retention has kept", block.To)
		}
		clear(k.leaves)
	}
	return nil
}
