package archive

import (
	"cmp"
	"context"
	"encoding/binary"

	"leat/eventstore"
	"leat/eventstore/wire"
)

// checkChain checks that the archive's seals (digests of ranges of events) form an unbroken hash chain. It also
// verifies two groups of events against their recorded digests: those sealed by earlier releases, and those that
// retention preserved from dropped ranges.
func (v *verifier) checkChain(ctx context.Context) error {
	m := &v.manifest
	seals, broken, err := v.chain.Link(eventstore.ChainPoint{To: v.result.From - 1, Digest: m.Files[0].Previous}, m.end())
	if err != nil {
		return v.changed(v.fileOf(broken), "%w", err)
	}
	if n := len(seals); n > 0 && seals[n-1].To >= v.treeFrom {
		return v.changed(len(m.Files)-1, "the seals of the positions %d to %d are missing", seals[n-1].From, seals[n-1].To)
	}
	if len(v.unsalted) == 0 && !m.Files[0].kept() {
		return nil
	}
	survey, err := surveyOf(ctx, v.dir, m.Files, v.result.From, func(int64) {})
	if err == nil {
		err = survey.identifyAll(v.dir, m.Files)
	}
	if err != nil {
		return err
	}
	c := unsaltedCheck{verifier: v, survey: survey, guessed: survey.guess(), seals: seals}
	for i := range m.Files {
		if v.unsalted[i] && !m.Files[i].kept() {
			if err := c.file(ctx, i); err != nil {
				return err
			}
		}
	}
	if len(c.seals) > 0 {
		return v.changed(v.fileOf(c.seals[0].From), "the events of the positions %d to %d are gone", c.seals[0].From, c.seals[0].To)
	}
	return c.checkKept(ctx)
}

// unsaltedCheck verifies events that earlier releases hashed without salts. It converts archive lines into database
// rows, as a restore does, and compares each sealed range of rows with its recorded digest.
type unsaltedCheck struct {
	*verifier
	survey  *survey
	guessed []eventstore.GuessedChannel
	seals   []eventstore.Seal // seals still to check

	rows   [][][]byte // rows of the current seal
	erased bool       // an event in the sealed range being checked was erased
}

func (c *unsaltedCheck) file(ctx context.Context, i int) error {
	f := &c.manifest.Files[i]
	_, open, err := f.openTree(c.dir)
	if err != nil {
		return err
	}
	err = f.each(c.dir, func(e *wire.Event, _ []byte) error {
		if open.At(e.Position) != nil {
			return nil
		}
		if err := c.compare(i, e.Position-1); err != nil {
			return err
		}
		if len(c.seals) == 0 || e.Position < c.seals[0].From {
			return c.changed(i, "event %d was not sealed", e.Position)
		}
		c.erased = c.erased || isErased(e)
		return cmp.Or(c.addRow(i, e), ctx.Err())
	})
	if err != nil {
		return err
	}
	return c.compare(i, f.To)
}

func (c *unsaltedCheck) addRow(i int, e *wire.Event) error {
	channel := c.survey.channelOf(e)
	if channel == nil && e.Channel != "" {
		return c.changed(i, "event %d has a channel that was never declared", e.Position)
	}
	var row copyRows
	e.Kind = currentKind(e)
	row.add(e, orZero(channel).id)
	c.rows = append(c.rows, row.columns())
	return nil
}

// compare verifies the digests of the sealed ranges that end at or before a position. Some erasures did not keep the
// digests of the erased content. A range that they affect is accepted if the log has recorded the file's checksum.
func (c *unsaltedCheck) compare(i int, to eventstore.Position) error {
	f := &c.manifest.Files[i]
	for ; len(c.seals) > 0 && c.seals[0].To <= to; c.seals, c.rows, c.erased = c.seals[1:], nil, false {
		seal := c.seals[0]
		_, noted := c.archived[f.SHA256]
		switch {
		case c.erased && noted, c.chain.Matches(seal, c.rows, f.SealEnds, c.guessed):
		case c.erased && i >= len(c.manifest.Files)-1 || c.erased && f.Erased > c.result.To:
			c.unproven(f)
		default:
			return c.changed(i, "positions %d to %d do not match their seal", seal.From, seal.To)
		}
	}
	return nil
}

// columns splits the buffer, which must hold exactly one binary COPY row, into its column values. NULL becomes nil.
func (r *copyRows) columns() (values [][]byte) {
	for rest := r.b[2:]; len(rest) > 0; {
		size := int32(binary.BigEndian.Uint32(rest))
		if rest = rest[4:]; size < 0 {
			values = append(values, nil)
		} else {
			values, rest = append(values, rest[:size]), rest[size:]
		}
	}
	return values
}
