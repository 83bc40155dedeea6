package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"

	"leat/eventstore"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/evidence"
	"leat/eventstore/internal/tree"
	"leat/eventstore/wire"
)

// VerifyConfig says what to verify an archive against. With neither Keys nor Checkpoint, it is only
// compared with its own seals, which someone who changes it can compute anew.
type VerifyConfig struct {
	Dir        string               // a directory, or s3://bucket/prefix
	Keys       *evidence.Trusted    // the archive must end at a checkpoint signed by one of these keys
	Checkpoint *evidence.Checkpoint // the archive must be consistent with this earlier checkpoint
}

// Verified describes an archive that has passed its verification.
type Verified struct {
	Files      int                  `json:"files"`
	Events     int64                `json:"events"`
	From       eventstore.Position  `json:"from"` // start of the complete history; retention had dropped earlier events
	To         eventstore.Position  `json:"to"`
	Erased     int                  `json:"erasedEvents"`         // number of events with fields that an erasure rewrote
	Checkpoint *evidence.Checkpoint `json:"checkpoint,omitempty"` // the checkpoint at the end of the archive
	Unproven   []string             `json:"unproven,omitempty"`   // files in which an earlier release has erased without leaving a digest
	// If no keys were given: the files whose erasures are confirmed only by a receipt, which anyone could forge unless
	// its signature is checked.
	UncheckedReceipts []string `json:"uncheckedReceipts,omitempty"`
	// The number of message.erased events after the given checkpoint; nil if none was given.
	ErasuresSince *int `json:"erasuresSinceCheckpoint,omitempty"`
	// Files whose index is missing or damaged. That loses nothing, but makes lookups read the whole file.
	Unindexed []string `json:"unindexed,omitempty"`
	// The first and last positions of the ranges that a restore of this log had to go on without.
	Missing [][2]eventstore.Position `json:"missing,omitempty"`
}

// verifier reads the files in order, and computes the Merkle tree from their events.
type verifier struct {
	VerifyConfig
	dir      storage.Store
	manifest Manifest
	result   Verified
	damage   *damageList // the files that are left out

	progress func(events int64)
	doubt    eventstore.Position // after an error: the archive is unverified from here on

	damagedTo eventstore.Position // the end of the last damaged file so far

	last     tree.Stored         // the last Merkle tree segment read so far
	treeFrom eventstore.Position // where the Merkle tree starts; older releases sealed the events before it
	unsigned int                 // index of the first file with events after the last trusted checkpoint
	signed   bool                // the last Merkle segment has a checkpoint signed by a trusted key
	met      bool                // the Merkle tree has reached the size of VerifyConfig.Checkpoint

	unsalted map[int]bool         // files with events that the Merkle tree does not cover
	claims   map[int][]tree.Claim // by file index: fields marked as rewritten by an erasure, which have yet to be verified
	records
}

// Verify checks an archive without a broker or a database. Its errors name the file. It checks the rest of an archive
// with damaged files, and returns ArchiveDamaged if it finds no other fault.
func Verify(ctx context.Context, config VerifyConfig) (Verified, error) {
	dir, m, damage, err := openDamaged(ctx, config.Dir)
	if err != nil {
		return Verified{}, err
	}
	v := newVerifier(config, dir, &m, damage, func(int64) {})
	err = v.run(ctx)
	for i := 0; err == nil && i < len(m.Files); i++ {
		if f, indexed := &m.Files[i], false; damage.of(f) == nil {
			if indexed, err = f.verifyIndex(dir); !indexed && f.Index != "" {
				v.result.Unindexed = append(v.result.Unindexed, f.Name)
			}
		}
		err = cmp.Or(ctx.Err(), err)
	}
	v.result.Missing = v.missing
	if err == nil {
		return v.result, damage.err()
	}
	return v.result, errors.Join(err, damage.err())
}

func newVerifier(config VerifyConfig, dir storage.Store, m *Manifest, damage *damageList, progress func(events int64)) *verifier {
	v := &verifier{
		VerifyConfig: config, dir: dir, manifest: *m, result: Verified{Files: len(m.Files), From: m.completeFrom(), To: m.last()},
		damage: damage, progress: progress, doubt: m.Files[0].From, treeFrom: math.MaxInt64,
		unsalted: map[int]bool{}, claims: map[int][]tree.Claim{}, records: newRecords(),
	}
	if config.Checkpoint != nil {
		v.result.ErasuresSince = new(0)
	}
	return v
}

func (v *verifier) run(ctx context.Context) error {
	for i := range v.manifest.Files {
		if err := v.file(ctx, i); err != nil {
			return err
		}
		v.progress(v.result.Events)
	}
	checks := []func(context.Context) error{v.checkBegin, v.checkEnd, v.checkReceipts, v.checkClaims, v.checkChain}
	if v.damage.err() != nil { // the others need the seals and the log.dropped events of all files
		checks = []func(context.Context) error{v.checkEnd, v.checkReceipts, v.checkClaims}
	}
	for _, check := range checks {
		if err := check(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (v *verifier) changed(i int, format string, args ...any) error {
	v.doubt = v.manifest.Files[i].From
	return fmt.Errorf("%s was changed: %w", v.manifest.Files[i].Name, fmt.Errorf(format, args...))
}

// fileOf returns the index of the file that has a position.
func (v *verifier) fileOf(p eventstore.Position) int {
	return max(0, slices.IndexFunc(v.manifest.Files, func(f File) bool { return f.To >= p }))
}

func (v *verifier) unproven(f *File) {
	if !slices.Contains(v.result.Unproven, f.Name) {
		v.result.Unproven = append(v.result.Unproven, f.Name)
	}
}

// suspects names the files that may have been tampered with: from the last trusted checkpoint up to file i.
func (v *verifier) suspects(i int) string {
	if first := min(v.unsigned, i); first < i {
		return "one of the files from " + v.manifest.Files[first].Name + " to " + v.manifest.Files[i].Name
	}
	return v.manifest.Files[i].Name
}

func (v *verifier) file(ctx context.Context, i int) error {
	f := &v.manifest.Files[i]
	t, open, err := f.openTree(v.dir)
	if v.damage.of(f) == nil {
		err = v.damage.absorb(ctx, cmp.Or(f.verify(v.dir), err))
	}
	if v.damage.of(f) != nil {
		v.damagedTo = f.To
		return nil
	} else if err != nil {
		return err
	}
	if len(open) > 0 {
		v.treeFrom = min(v.treeFrom, open[0].From, open[0].To)
	}
	last := f.From - 1
	err = f.each(v.dir, func(e *wire.Event, line []byte) error {
		if e.Position <= last || e.Position > f.To {
			return v.changed(i, "event %d is out of order", e.Position)
		}
		last = e.Position
		if err := v.event(i, open.At(e.Position), e, line); err != nil {
			return v.changed(i, "event %d: %w", e.Position, err)
		}
		return ctx.Err()
	})
	for n := 0; err == nil && n < len(open); n++ {
		err = v.segment(i, open[n])
	}
	if i == len(v.manifest.Files)-1 {
		for _, position := range slices.Sorted(maps.Keys(t.Seals)) {
			v.chain.Add(t.Seals[position])
		}
	}
	v.result.Events += f.Events
	return err
}

// event adds an event to its Merkle tree segment s, which is nil if an earlier release sealed the event.
func (v *verifier) event(i int, s *tree.Segment, e *wire.Event, line []byte) error {
	if err := checkLine(e, line); err != nil {
		return err
	}
	switch {
	case s != nil:
		s.Hash(e)
		if index, _ := s.Index(e.Position); v.Checkpoint != nil && index >= v.Checkpoint.Size && e.Kind == string(eventstore.MessageErased) {
			*v.result.ErasuresSince++
		}
	case e.Position >= v.treeFrom && (v.damagedTo == 0 || !v.manifest.Files[i].kept()): // a segment of kept events may begin in an earlier file
		return errors.New("it is not in the Merkle tree (if an earlier release wrote the file, run leat archive with this one)")
	default:
		v.unsalted[i] = true
	}
	return v.note(e)
}

// segment checks a Merkle tree segment against its events, the tree before it, and the signed checkpoints.
func (v *verifier) segment(i int, s *tree.Segment) error {
	if s.Events() < s.Size-s.First && s.To >= v.result.From {
		return v.changed(i, "events of the positions %d to %d are gone", s.From, s.To)
	}
	if v.last.To < v.damagedTo { // continue from the hashes that the segment has of the tree before it
		v.last.Size = s.First
		v.last.Root, _ = s.RootAt(s.First) // Follows reports an error
		v.met = v.met || v.Checkpoint != nil && v.Checkpoint.Size < s.First
	}
	given, due := eventstore.Digest{}, v.Checkpoint != nil && !v.met && v.Checkpoint.Size <= s.Size
	if due {
		given, _ = s.RootAt(v.Checkpoint.Size) // must run before Verify discards the leaf hashes
	}
	claims, err := s.Verify()
	if err != nil {
		return v.changed(i, "positions %d to %d: %w", s.From, s.To, err)
	}
	if !s.Follows(&v.last) {
		return fmt.Errorf("%s was changed: the events after position %d do not continue the tree", v.suspects(i), v.last.To)
	}
	if v.met = v.met || due; due && given != v.Checkpoint.Root {
		first := v.manifest.Files[0].Name
		return fmt.Errorf("the archive differs from the given checkpoint, in a file from %s to %s: it was changed, or belongs to another log", first, v.manifest.Files[i].Name)
	}
	v.last, v.claims[i] = tree.Stored{To: s.To, Size: s.Size, Root: s.Root}, append(v.claims[i], claims...)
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
	case errors.Is(err, evidence.ErrUnknownKey): // skip this checkpoint: a later one may be signed with a trusted key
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
	case v.damagedTo == v.result.To:
	case v.Keys != nil && (!v.signed || v.last.To != v.result.To):
		return fmt.Errorf("no checkpoint that is signed with this key covers %s", v.suspects(end))
	case v.Checkpoint != nil && !v.met:
		return fmt.Errorf("the archive ends with %s after %d events, but the given checkpoint has %d: files were removed, or it is newer than the archive",
			v.manifest.Files[end].Name, v.last.Size, v.Checkpoint.Size)
	}
	return nil
}
