package archive

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"leat/eventstore"
	"leat/eventstore/evidence"
	"leat/eventstore/internal/tree"
	"leat/eventstore/wire"
)

// VerifyConfig says what to verify an archive against. With neither Keys nor Checkpoint, it is only
// compared with its own seals, which someone who changes it can compute anew.
type VerifyConfig struct {
	Dir        string
	Keys       *evidence.Trusted    // the archive must end at a checkpoint that one of them has signed
	Checkpoint *evidence.Checkpoint // the archive must begin with the log of this one
}

// Verified describes an archive that has passed its verification.
type Verified struct {
	Files      int                  `json:"files"`
	Events     int64                `json:"events"`
	From       eventstore.Position  `json:"from"` // retention had dropped events before it
	To         eventstore.Position  `json:"to"`
	Erased     int                  `json:"erasedEvents"`         // whose fields an erasure has rewritten
	Checkpoint *evidence.Checkpoint `json:"checkpoint,omitempty"` // at its end
	Unproven   []string             `json:"unproven,omitempty"`   // files with events of earlier releases that only a restore can verify
}

// verifier reads the files in order, and computes the Merkle tree from their events.
type verifier struct {
	VerifyConfig
	manifest Manifest
	result   Verified

	last     tree.Stored // the last segment so far
	unsigned int         // index of the first file with events after the last trusted checkpoint
	signed   bool        // the last segment has a trusted checkpoint
	met      bool        // the tree has reached the size of Checkpoint
	pruned   eventstore.Position

	chain    eventstore.OfflineChain
	unsalted map[int]bool           // files with events that the tree lacks
	claimed  map[int][]tree.Rewrite // by file
	recorded map[tree.Rewrite]bool  // in log.resealed events
	archived map[eventstore.Digest]eventstore.ArchivedRange
	dropped  eventstore.Position // the largest end of a log.dropped event
}

// Verify checks an archive without a broker or a database. Its errors name the file.
func Verify(ctx context.Context, config VerifyConfig) (Verified, error) {
	m, err := openFilled(config.Dir)
	if err != nil {
		return Verified{}, err
	}
	v := verifier{
		VerifyConfig: config, manifest: m, result: Verified{Files: len(m.Files), From: m.completeFrom(), To: m.last()},
		unsalted: map[int]bool{}, claimed: map[int][]tree.Rewrite{}, recorded: map[tree.Rewrite]bool{},
		archived: map[eventstore.Digest]eventstore.ArchivedRange{},
	}
	for i := range m.Files {
		if err := v.file(ctx, i); err != nil {
			return v.result, err
		}
	}
	for _, check := range []func(context.Context) error{v.checkEnd, v.checkRewrites, v.checkChain} {
		if err := check(ctx); err != nil {
			return v.result, err
		}
	}
	return v.result, nil
}

func (v *verifier) changed(i int, format string, args ...any) error {
	return fmt.Errorf("%s was changed: %w", v.manifest.Files[i].Name, fmt.Errorf(format, args...))
}

// suspects names the files from the last trusted checkpoint up to one.
func (v *verifier) suspects(i int) string {
	if first := min(v.unsigned, i); first < i {
		return "one of the files from " + v.manifest.Files[first].Name + " to " + v.manifest.Files[i].Name
	}
	return v.manifest.Files[i].Name
}

func (v *verifier) file(ctx context.Context, i int) error {
	f := &v.manifest.Files[i]
	if err := f.verify(v.Dir); err != nil {
		return err
	}
	t, open, err := f.openTree(v.Dir)
	if err != nil {
		return err
	}
	last, seen := f.From-1, map[*tree.Segment]int64{}
	err = f.each(v.Dir, func(e *wire.Event, _ []byte) error {
		if e.Position <= last || e.Position > f.To || e.Payload != nil && e.PayloadBase64 != nil {
			return v.changed(i, "event %d is out of order, or has two payloads", e.Position)
		}
		last = e.Position
		if s := open.At(e.Position); s == nil {
			v.unsalted[i] = true
		} else if _, member := s.Hash(e); member {
			seen[s]++
		} else {
			return v.changed(i, "event %d was not sealed", e.Position)
		}
		if err := v.note(e, open.At(e.Position) != nil); err != nil {
			return v.changed(i, "event %d: %w", e.Position, err)
		}
		return ctx.Err()
	})
	for n := 0; err == nil && n < len(open); n++ {
		err = v.segment(i, open[n], seen[open[n]])
	}
	if i == len(v.manifest.Files)-1 {
		for _, position := range slices.Sorted(maps.Keys(t.Seals)) {
			v.chain.Add(t.Seals[position])
		}
	}
	v.result.Events += f.Events
	return err
}

// note collects what events say about other events. Only those of the tree can confirm a rewrite.
func (v *verifier) note(e *wire.Event, inTree bool) error {
	var data struct {
		eventstore.ArchivedRange
		tree.Resealed
	}
	kind := eventstore.Kind(e.Kind)
	if kind != eventstore.LogArchived && kind != eventstore.LogResealed && kind != eventstore.LogDropped {
		return v.chain.Note(e)
	}
	if err := json.Unmarshal(e.Data, &data); err != nil {
		return err
	}
	switch {
	case kind == eventstore.LogDropped:
		v.dropped = max(v.dropped, data.To)
	case kind == eventstore.LogArchived && (inTree || v.last.To == 0):
		v.archived[data.SHA256] = data.ArchivedRange
	case inTree:
		for _, r := range data.Rewrites {
			v.recorded[r] = true
		}
	}
	return nil
}

// segment compares a segment with its events, with the tree before it, and with the checkpoints.
func (v *verifier) segment(i int, s *tree.Segment, seen int64) error {
	if seen != s.Events() {
		return v.changed(i, "%d events of the positions %d to %d are gone", s.Events()-seen, s.From, s.To)
	}
	if seen < s.Size-s.First {
		if v.pruned = s.To; s.To >= v.result.From {
			return v.changed(i, "events of the positions %d to %d are gone", s.From, s.To)
		}
	}
	given, due := eventstore.Digest{}, v.Checkpoint != nil && !v.met && v.Checkpoint.Size <= s.Size
	if due {
		given, _ = s.RootAt(v.Checkpoint.Size) // before Check forgets the events
	}
	if err := s.Check(); err != nil {
		return v.changed(i, "positions %d to %d: %w", s.From, s.To, err)
	}
	if !s.Continues(v.last.Size, v.last.Root) {
		return fmt.Errorf("%s was changed: the events after position %d do not continue the tree", v.suspects(i), v.last.To)
	}
	if v.met = v.met || due; due && given != v.Checkpoint.Root {
		first := v.manifest.Files[0].Name
		return fmt.Errorf("the archive differs from the given checkpoint, in a file from %s to %s: it was changed, or belongs to another log", first, v.manifest.Files[i].Name)
	}
	v.last, v.claimed[i] = tree.Stored{To: s.To, Size: s.Size, Root: s.Root}, append(v.claimed[i], s.Rewrites...)
	return v.checkpoint(i, s)
}

func (v *verifier) checkpoint(i int, s *tree.Segment) error {
	v.signed, v.result.Checkpoint = false, nil
	if s.Checkpoint == "" {
		return nil
	}
	c, err := evidence.ParseCheckpoint(s.Checkpoint)
	if v.Keys != nil {
		c, err = v.Keys.Open(s.Checkpoint)
	}
	switch {
	case errors.Is(err, evidence.ErrUnknownKey): // a later one may have the key
		return nil
	case err != nil:
		return v.changed(i, "%w", err)
	case c.Size != s.Size || c.Root != s.Root:
		return fmt.Errorf("%s was changed: the events up to position %d differ from their checkpoint", v.suspects(i), s.To)
	}
	if v.signed, v.result.Checkpoint, v.unsigned = true, &c, i; s.To == v.manifest.Files[i].To {
		v.unsigned++
	}
	return nil
}

func (v *verifier) checkEnd(context.Context) error {
	end := len(v.manifest.Files) - 1
	switch {
	case v.pruned > v.dropped:
		return v.changed(0, "events up to position %d are gone, but retention has not dropped them", v.pruned)
	case v.Keys != nil && (!v.signed || v.last.To != v.result.To):
		return fmt.Errorf("no checkpoint that is signed with this key covers %s", v.suspects(end))
	case v.Checkpoint != nil && !v.met:
		return fmt.Errorf("the archive ends with %s after %d events, but the given checkpoint has %d: files were removed, or it is newer than the archive",
			v.manifest.Files[end].Name, v.last.Size, v.Checkpoint.Size)
	}
	return nil
}

// vouched reports whether the log says that an erasure has written a file.
func (v *verifier) vouched(f *File) bool { return v.archived[f.SHA256].Erased > 0 }

// checkRewrites makes sure that the log confirms each rewritten field, or the file as a whole.
func (v *verifier) checkRewrites(context.Context) error {
	for i := range v.manifest.Files {
		f, events := &v.manifest.Files[i], map[eventstore.Position]bool{}
		for _, r := range v.claimed[i] {
			if events[r.Position] = true; !v.recorded[r] && !v.vouched(f) {
				return fmt.Errorf("%s has a rewritten %s in event %d that the log does not confirm: it was changed, or leat archive has to run again",
					f.Name, r.Field, r.Position)
			}
		}
		v.result.Erased += len(events)
	}
	return nil
}
