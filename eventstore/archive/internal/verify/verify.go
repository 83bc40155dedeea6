// Package verify checks an archive against its Merkle tree, its seals and its recorded erasures, without a database.
package verify

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"

	"leat/eventstore"
	"leat/eventstore/archive/internal/codec"
	"leat/eventstore/archive/internal/filter"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
	"leat/eventstore/evidence"
	"leat/eventstore/internal/tree"
	"leat/eventstore/wire"
)

// Config says what to verify an archive against. With neither Keys nor Checkpoint, it is only
// compared with its own seals, which someone who changes it can compute anew.
type Config struct {
	Dir        string               // a directory, or s3://bucket/prefix
	Keys       *evidence.Trusted    // the archive must end at a checkpoint signed by one of these keys
	Checkpoint *evidence.Checkpoint // the archive must be consistent with this earlier checkpoint
}

// Verified describes an archive that has passed its verification.
type Verified struct {
	Files      int                  `json:"files"`
	Events     int64                `json:"events"`
	From       domain.Position      `json:"from"` // start of the complete history; retention had dropped earlier events
	To         domain.Position      `json:"to"`
	Erased     int                  `json:"erasedEvents"`         // number of events with fields that an erasure rewrote
	Checkpoint *evidence.Checkpoint `json:"checkpoint,omitempty"` // the checkpoint at the end of the archive
	Unproven   []string             `json:"unproven,omitempty"`   // files in which an earlier release has erased without leaving a digest
	// If no keys were given: the files whose erasures are confirmed only by a receipt, which anyone could forge unless
	// its signature is checked.
	UncheckedReceipts []string `json:"uncheckedReceipts,omitempty"`
	// The number of message.erased events after the given checkpoint; nil if none was given.
	ErasuresSince *int `json:"erasuresSinceCheckpoint,omitempty"`
	// Files whose index or filter is missing or damaged. That loses nothing, but makes lookups slower.
	Unindexed []string `json:"unindexed,omitempty"`
	// The first and last positions of the ranges that a restore of this log had to go on without.
	Missing [][2]domain.Position `json:"missing,omitempty"`
}

// Verifier reads the files in order, and computes the Merkle tree from their events.
type Verifier struct {
	Config
	dir          storage.Store
	manifest     layout.Manifest
	Result       Verified
	damagedFiles *layout.DamageList // the files that are left out

	progress func(events int64)
	Doubt    domain.Position // after an error: the archive is unverified from here on

	damagedTo domain.Position // the end of the last damaged file so far

	lastSegment       tree.Stored     // the last Merkle tree segment read so far
	treeStart         domain.Position // where the Merkle tree starts; older releases sealed the events before it
	firstUnsignedFile int             // index of the first file with events after the last trusted checkpoint
	lastSegmentSigned bool            // the last Merkle segment has a checkpoint signed by a trusted key
	reachedCheckpoint bool            // the Merkle tree has reached the size of VerifyConfig.Checkpoint

	unsaltedFiles       map[int]bool         // files with events that the Merkle tree does not cover
	rewriteClaimsByFile map[int][]tree.Claim // by file index: fields marked as rewritten by an erasure, which have yet to be verified
	unrecorded          *UnrecordedError
	bookkeepingEvents
}

// Run verifies the files of an archive, and their indexes. Its errors name the file.
func Run(ctx context.Context, config Config) (Verified, error) {
	dir, m, damage, err := layout.OpenDamaged(ctx, config.Dir)
	if err != nil {
		return Verified{}, err
	}
	filters, err := filter.Digests(ctx, dir, m.Filtered()) // first, because a broker may soon merge them
	if err != nil {
		return Verified{}, err
	}
	v := New(config, dir, &m, damage, func(int64) {})
	err = v.Run(ctx)
	for i := 0; err == nil && i < len(m.Files); i++ {
		if f := &m.Files[i]; !damage.Has(f) {
			var indexed bool
			if indexed, err = Index(f, dir, filters[i]); !indexed && f.ClaimsIndex() {
				v.Result.Unindexed = append(v.Result.Unindexed, f.Name)
			}
		}
		err = cmp.Or(ctx.Err(), err)
	}
	v.Result.Missing = v.Missing
	if err == nil {
		return v.Result, damage.Err()
	}
	return v.Result, errors.Join(err, damage.Err())
}

// New returns a Verifier, which leaves out the files in damage, and adds those that it finds.
func New(config Config, dir storage.Store, m *layout.Manifest, damage *layout.DamageList, progress func(events int64)) *Verifier {
	v := &Verifier{
		Config: config, dir: dir, manifest: *m, Result: Verified{Files: len(m.Files), From: m.CompleteFrom(), To: m.Last()},
		damagedFiles: damage, progress: progress, Doubt: m.Files[0].From, treeStart: math.MaxInt64,
		unsaltedFiles: map[int]bool{}, rewriteClaimsByFile: map[int][]tree.Claim{}, bookkeepingEvents: newRecords(),
	}
	if config.Checkpoint != nil {
		v.Result.ErasuresSince = new(0)
	}
	return v
}

// Run verifies the files, but not their indexes.
func (v *Verifier) Run(ctx context.Context) error {
	for i := range v.manifest.Files {
		if err := v.checkFile(ctx, i); err != nil {
			return err
		}
		v.progress(v.Result.Events)
	}
	checks := []func(context.Context) error{v.CheckBegin, v.checkFinalCheckpoint, v.checkReceipts, v.checkRewrittenFields, v.checkChain}
	if v.damagedFiles.Err() != nil { // the others need the seals and the log.dropped events of all files
		checks = []func(context.Context) error{v.checkFinalCheckpoint, v.checkReceipts, v.checkRewrittenFields}
	}
	for _, check := range checks {
		if err := check(ctx); err != nil {
			return v.verdict(err)
		}
	}
	return v.verdict(nil)
}

func (v *Verifier) fileChangedError(i int, format string, args ...any) error {
	v.Doubt = v.manifest.Files[i].From
	return fmt.Errorf("%s was changed: %w", v.manifest.Files[i].Name, fmt.Errorf(format, args...))
}

// fileIndexOf returns the index of the file that has a position.
func (v *Verifier) fileIndexOf(p domain.Position) int {
	return max(0, slices.IndexFunc(v.manifest.Files, func(f layout.File) bool { return f.To >= p }))
}

func (v *Verifier) markUnproven(f *layout.File) {
	if !slices.Contains(v.Result.Unproven, f.Name) {
		v.Result.Unproven = append(v.Result.Unproven, f.Name)
	}
}

// describeSuspectFiles names the files that may have been tampered with: from the last trusted checkpoint up to file i.
func (v *Verifier) describeSuspectFiles(i int) string {
	if first := min(v.firstUnsignedFile, i); first < i {
		return "one of the files from " + v.manifest.Files[first].Name + " to " + v.manifest.Files[i].Name
	}
	return v.manifest.Files[i].Name
}

func (v *Verifier) checkFile(ctx context.Context, i int) error {
	f := &v.manifest.Files[i]
	t, open, err := f.OpenTree(v.dir)
	if !v.damagedFiles.Has(f) {
		err = v.damagedFiles.Absorb(ctx, cmp.Or(f.Verify(v.dir), err))
	}
	if v.damagedFiles.Has(f) {
		v.damagedTo = f.To
		return nil
	} else if err != nil {
		return err
	}
	if len(open) > 0 {
		v.treeStart = min(v.treeStart, open[0].From, open[0].To)
	}
	last := f.From - 1
	err = f.Each(v.dir, func(e *wire.Event, line []byte) error {
		if e.Position <= last || e.Position > f.To {
			return v.fileChangedError(i, "event %d is out of order", e.Position)
		}
		last = e.Position
		if err := v.checkEvent(i, open.At(e.Position), e, line); err != nil {
			return v.fileChangedError(i, "event %d: %w", e.Position, err)
		}
		return ctx.Err()
	})
	for n := 0; err == nil && n < len(open); n++ {
		err = v.checkSegment(i, open[n])
	}
	if i == len(v.manifest.Files)-1 {
		for _, position := range slices.Sorted(maps.Keys(t.Seals)) {
			v.chain.Add(t.Seals[position])
		}
	}
	v.Result.Events += f.Events
	return err
}

// checkEvent adds an event to its Merkle tree segment s, which is nil if an earlier release sealed the event.
func (v *Verifier) checkEvent(i int, s *tree.Segment, e *wire.Event, line []byte) error {
	if err := checkLine(e, line); err != nil {
		return err
	}
	switch {
	case s != nil:
		s.Hash(e)
		if index, _ := s.Index(e.Position); v.Checkpoint != nil && index >= v.Checkpoint.Size && e.Kind == string(eventstore.MessageErased) {
			*v.Result.ErasuresSince++
		}
	case e.Position >= v.treeStart && (v.damagedTo == 0 || !v.manifest.Files[i].Kept()): // a segment of kept events may begin in an earlier file
		return errors.New("it is not in the Merkle tree (if an earlier release wrote the file, run leat archive with this one)")
	default:
		v.unsaltedFiles[i] = true
	}
	return v.addEvent(e)
}

// checkSegment checks a Merkle tree segment against its events, the tree before it, and the signed checkpoints.
func (v *Verifier) checkSegment(i int, s *tree.Segment) error {
	if s.Events() < s.Size-s.First && s.To >= v.Result.From {
		return v.fileChangedError(i, "events of the positions %d to %d are gone", s.From, s.To)
	}
	if v.lastSegment.To < v.damagedTo { // continue from the hashes that the segment has of the tree before it
		v.lastSegment.Size = s.First
		v.lastSegment.Root, _ = s.RootAt(s.First) // Follows reports an error
		v.reachedCheckpoint = v.reachedCheckpoint || v.Checkpoint != nil && v.Checkpoint.Size < s.First
	}
	given := domain.Digest{}
	due := v.Checkpoint != nil && !v.reachedCheckpoint && v.Checkpoint.Size <= s.Size
	if due {
		given, _ = s.RootAt(v.Checkpoint.Size) // must run before Verify discards the leaf hashes
	}
	claims, err := s.Verify()
	if err != nil {
		return v.fileChangedError(i, "positions %d to %d: %w", s.From, s.To, err)
	}
	if !s.Follows(&v.lastSegment) {
		return fmt.Errorf("%s was changed: the events after position %d do not continue the tree", v.describeSuspectFiles(i), v.lastSegment.To)
	}
	v.reachedCheckpoint = v.reachedCheckpoint || due
	if due && given != v.Checkpoint.Root {
		first := v.manifest.Files[0].Name
		return fmt.Errorf("the archive differs from the given checkpoint, in a file from %s to %s: it was changed, or belongs to another log", first, v.manifest.Files[i].Name)
	}
	v.lastSegment = tree.Stored{To: s.To, Size: s.Size, Root: s.Root}
	v.rewriteClaimsByFile[i] = append(v.rewriteClaimsByFile[i], claims...)
	return v.verifyCheckpoint(i, s)
}

func (v *Verifier) verifyCheckpoint(i int, s *tree.Segment) error {
	v.lastSegmentSigned = false
	v.Result.Checkpoint = nil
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
		return v.fileChangedError(i, "%w", err)
	case c.Size != s.Size || c.Root != s.Root:
		return fmt.Errorf("%s was changed: the events up to position %d differ from their checkpoint", v.describeSuspectFiles(i), s.To)
	}
	v.lastSegmentSigned = true
	v.Result.Checkpoint = &c
	v.firstUnsignedFile = i
	if s.To == v.manifest.Files[i].To {
		v.firstUnsignedFile++
	}
	return nil
}

func (v *Verifier) checkFinalCheckpoint(context.Context) error {
	end := len(v.manifest.Files) - 1
	switch {
	case v.damagedTo == v.Result.To:
	case v.Keys != nil && (!v.lastSegmentSigned || v.lastSegment.To != v.Result.To):
		return fmt.Errorf("no checkpoint that is signed with this key covers %s", v.describeSuspectFiles(end))
	case v.Checkpoint != nil && !v.reachedCheckpoint:
		return fmt.Errorf("the archive ends with %s after %d events, but the given checkpoint has %d: files were removed, or it is newer than the archive",
			v.manifest.Files[end].Name, v.lastSegment.Size, v.Checkpoint.Size)
	}
	return nil
}

// checkLine rejects a line with content that its event's digest does not cover, because readers of the archive get the
// line verbatim.
func checkLine(e *wire.Event, line []byte) error {
	published := e.Kind == string(eventstore.MessagePublished)
	switch {
	case e.Payload != nil && e.PayloadBase64 != nil:
		return errors.New("it has two payloads")
	case !published && (e.Payload != nil || e.PayloadBase64 != nil || e.ContentType != ""):
		return errors.New("only a published message has a payload and a content type")
	case published && !slices.Equal(e.Messages, []domain.MessageID{domain.MessageID(e.Position)}):
		return errors.New("the id of a published message is its position")
	}
	if err := tree.CheckTimes(e); err != nil {
		return err
	}
	if own := e.AppendLine(nil); bytes.Equal(own[:len(own)-1], line) {
		return nil
	}
	return checkJSONMembers(line)
}

// checkJSONMembers refuses unknown and repeated members. Only a payload may repeat names within itself.
func checkJSONMembers(line []byte) error {
	if err := json.Unmarshal(line, new(wire.Event), codec.AnyPayload, json.RejectUnknownMembers(true)); err != nil {
		return err
	}
	decoder := jsontext.NewDecoder(bytes.NewReader(line), codec.AnyPayload)
	seen := map[string]bool{}
	_, err := decoder.ReadToken()
	for err == nil && decoder.PeekKind() == '"' {
		var name jsontext.Token
		if name, err = decoder.ReadToken(); err != nil {
			break
		}
		if seen[name.String()] {
			return fmt.Errorf("it repeats the member %q", name.String())
		}
		seen[name.String()] = true
		err = decoder.SkipValue()
	}
	return err
}
