package archive

import (
	"cmp"
	"context"
	"fmt"

	"leat/eventstore"
	"leat/eventstore/wire"
)

// checkBegin verifies that any events missing at the start of the archive were dropped by retention.
func (v *verifier) checkBegin(context.Context) error {
	first := &v.manifest.Files[0]
	for position, d := range v.drops {
		if d.To == v.result.From-1 && (len(d.Kept) > 0) == first.kept() && (!first.kept() || position == first.Seal) {
			return nil
		}
	}
	if first.From == 1 && !first.kept() {
		return nil
	}
	return fmt.Errorf("the archive lacks its first files, or the log.dropped event that describes the state before position %d: "+
		"it was changed, or leat archive has to run again", v.result.From)
}

// checkKept verifies the events that retention preserved when it dropped the start of the log, against the digests that
// the log.dropped event lists for them. The Merkle tree alone cannot tell which events should have been preserved.
func (c *unsaltedCheck) checkKept(ctx context.Context) error {
	if !c.manifest.Files[0].kept() {
		return nil
	}
	k := keptCheck{unsaltedCheck: c, blocks: c.drops[c.manifest.Files[0].Seal].Kept, leaves: map[eventstore.Position]eventstore.Digest{}}
	for i := 0; i < len(c.manifest.Files) && c.manifest.Files[i].kept(); i++ {
		if err := k.file(ctx, i); err != nil {
			return err
		}
	}
	return k.compare(c.result.From)
}

type keptCheck struct {
	*unsaltedCheck
	blocks []eventstore.Block // digests of ranges of retained events, from log.dropped, still to check
	leaves map[eventstore.Position]eventstore.Digest
}

func (k *keptCheck) file(ctx context.Context, i int) error {
	f := &k.manifest.Files[i]
	_, open, err := f.openTree(k.dir)
	if err != nil {
		return err
	}
	return f.each(k.dir, func(e *wire.Event, _ []byte) error {
		if err := k.compare(e.Position - 1); err != nil {
			return err
		}
		if len(k.blocks) == 0 {
			return k.changed(i, "retention has not kept event %d", e.Position)
		}
		if s := open.At(e.Position); s != nil {
			leaf, _ := s.Hash(e) // cannot fail: this event has already been verified
			k.leaves[e.Position] = eventstore.Digest(leaf)
		} else {
			k.erased = k.erased || isErased(e)
		}
		return cmp.Or(k.addRow(i, e), ctx.Err())
	})
}

// compare checks the digests of the event blocks that end at or before a position. If an erasure left no digest to
// check, the file checksum in the log has to suffice.
func (k *keptCheck) compare(to eventstore.Position) error {
	for ; len(k.blocks) > 0 && k.blocks[0].To <= to; k.blocks, k.rows, k.erased = k.blocks[1:], nil, false {
		block, i := k.blocks[0], k.fileOf(k.blocks[0].To)
		f := &k.manifest.Files[i]
		switch _, noted := k.archived[f.SHA256]; {
		case int64(len(k.rows)) != block.Events:
			return k.changed(i, "it has %d events up to position %d, but retention has kept %d", len(k.rows), block.To, block.Events)
		case k.erased && noted, k.chain.MatchesKept(block, k.rows, k.leaves):
		case k.erased && f.Erased > 0 && !k.noted[f.To]:
			k.unproven(f)
		default:
			return k.changed(i, "the events up to position %d are not those that retention has kept", block.To)
		}
		clear(k.leaves)
	}
	return nil
}
