package eventstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/mod/sumdb/tlog"

	"leat/eventstore/domain"
	"leat/eventstore/evidence"
	"leat/eventstore/internal/tree"
	"leat/eventstore/supervise"
)

// ProofRequest says what to prove.
type ProofRequest struct {
	MessageID   domain.MessageID
	Events      []domain.Position // the events of the message, its origin, copies and corrections
	WithoutData []domain.Position // events whose data the caller is not allowed to read
	Since       int64             // size of an older checkpoint; 0: none
}

// notCheckpointedError is the error for an event that the last checkpoint does not cover.
type notCheckpointedError domain.Position

func (e notCheckpointedError) Error() string {
	return fmt.Sprintf("event %d has no checkpoint yet", domain.Position(e))
}

// Prove returns inclusion proofs for events, for the declarations of their channels, and for the
// records of their erasures. A broker with a key seals the log if necessary.
func (s *Store) Prove(ctx context.Context, req ProofRequest) (proof *evidence.Proof, err error) {
	if s.pool == nil {
		return s.proveArchived(ctx, &req)
	}
	if err := s.signCheckpoint(ctx); err != nil { // the signing keys may have changed
		return nil, err
	}
	for began, pause := time.Now(), time.Duration(0); ; pause = settledBackoff.Next(max(pause, settledBackoff.Min)) {
		proof, err = s.proveLive(ctx, &req)
		last, uncovered := errors.AsType[notCheckpointedError](err)
		switch {
		case !uncovered:
			return proof, FromPg(err)
		case s.KeyFile == "":
			return nil, noCheckpointError()
		case pause > 0 && time.Since(began) > SettlePatience || !supervise.Sleep(ctx, pause):
			return nil, domain.NewError(domain.Busy, "Another session is sealing the log, and has not reached position %d yet.", domain.Position(last))
		}
		if _, err := s.Settle(ctx, domain.Position(last), time.Time{}, SettlePatience); err != nil {
			return nil, err
		}
		if err := s.SealAll(ctx, 0); err != nil {
			return nil, err
		}
	}
}

const channelDeclarationsSQL = `-- eventstore.channelDeclarations
select e.position from leat.channels c, leat_core.event(c.epoch) e where c.id = any ($1) and e.kind = 'channel.declared'`

func (p *prover) prove(req *ProofRequest, checkpoint *SignedCheckpoint) (*evidence.Proof, error) {
	p.treeSize = checkpoint.parsed.Size
	p.treeEnd = checkpoint.To
	proof := &evidence.Proof{Format: evidence.ProofFormat, MessageID: req.MessageID, Checkpoint: checkpoint.Text, Since: req.Since}
	events := slices.Compact(slices.Sorted(slices.Values(req.Events)))
	history, err := p.readProvableEvents(events)
	if err != nil {
		return nil, err
	}
	if err := p.addHistory(req, history); err != nil {
		return nil, err
	}
	proof.Truncated = len(p.events) < len(events)
	if !slices.ContainsFunc(p.events, func(e evidence.ProofEvent) bool {
		return e.Event.Position == domain.Position(req.MessageID) || (&evidence.VerifiedEvent{Event: e.Event}).Names(req.MessageID)
	}) {
		return nil, domain.NewError(domain.NotFound, "An earlier release has sealed message %d, so it has no proof. leat verify --chain still covers it.", req.MessageID)
	}
	if err := p.addSupportingEvents(); err != nil {
		return nil, err
	}
	if err := p.addInclusionPaths(); err != nil {
		return nil, err
	}
	if proof.Consistency, err = p.consistencyProof(req.Since); err != nil {
		return nil, err
	}
	proof.Events = p.events
	if _, err := proof.VerifyEvents(checkpoint.parsed); err != nil {
		return nil, unprovableError(err)
	}
	return proof, nil
}

func unprovableError(err error) error {
	return domain.NewError(domain.Internal, "The log differs from its seals (see leat verify --chain): %v.", err)
}

// prover builds proofs against the Merkle tree as it was at a given size, reading from the database, an archive, or
// both. It is a tlog.HashReader.
type prover struct {
	ctx      context.Context //nolint:containedctx // ReadHashes cannot take one
	tx       pgx.Tx          // nil: there is only the archive
	treeSize int64
	treeEnd  domain.Position // the last position of the tree

	archive    ArchivedLog     // nil: there is only the database
	archiveEnd domain.Position // events before this position are read from the archive

	segments          []*tree.Segment // segments loaded so far, unordered
	events            []evidence.ProofEvent
	channelIDs        []int32           // channels of the proof's events
	resealedPositions []domain.Position // log.resealed events that the proof's events need
}

// segmentOf returns the segment that has a leaf.
func (p *prover) segmentOf(index int64) (*tree.Segment, error) {
	if i := slices.IndexFunc(p.segments, func(s *tree.Segment) bool { return s.First <= index && index < s.Size }); i >= 0 {
		return p.segments[i], nil
	}
	if p.tx == nil {
		s, err := p.archive.SegmentOfLeaf(index)
		if s == nil {
			return nil, cmp.Or(err, unprovableError(tree.ErrDamaged))
		}
		p.segments = append(p.segments, s)
		return s, nil
	}
	list, err := querySegments(p.ctx, p.tx, segmentOfLeafSQL, index)
	if err != nil || len(list) == 0 || list[0].First > index {
		return nil, cmp.Or(err, tree.ErrDamaged)
	}
	p.segments = append(p.segments, list[0])
	return list[0], nil
}

// ReadHashes reads each hash from the segment in which its subtree ends.
func (p *prover) ReadHashes(indexes []int64) (hashes []tlog.Hash, err error) {
	for i, index := range indexes {
		level, n := tlog.SplitStoredHashIndex(index)
		s, err := p.segmentOf((n+1)<<level - 1)
		if err != nil {
			return nil, err
		}
		one, err := s.ReadHashes(indexes[i : i+1])
		if err != nil {
			return nil, err
		}
		hashes = append(hashes, one[0])
	}
	return hashes, nil
}

// consistencyProof returns the proof that the current Merkle tree extends the older tree of the given size, or nil if there
// is no such proof.
func (p *prover) consistencyProof(since int64) ([][]byte, error) {
	if since <= 0 || since >= p.treeSize {
		return nil, nil
	}
	s, err := p.segmentOf(since - 1)
	if err == nil && s.Size != since { // the old tree ends inside a segment, because a restore resealed these events
		err = p.hashLeafGroups(s, []int64{since - 1})
	}
	if err != nil {
		return nil, err
	}
	path, err := tlog.ProveTree(p.treeSize, since, p)
	if errors.Is(err, tree.ErrDamaged) && s.Size != since { // retention has dropped the events needed for this proof
		return nil, nil
	}
	return hashesToBytes(path), err
}

// lastPositionAtSize returns the last log position that the Merkle tree covered at an older size, or a lower bound for it.
func (p *prover) lastPositionAtSize(size int64) (domain.Position, error) {
	if size <= 0 || size > p.treeSize {
		return 0, nil
	}
	s, err := p.segmentOf(size - 1)
	if err != nil {
		return 0, err
	}
	if s.Size == size {
		return s.To, nil
	}
	last := s.From - 1 // the old tree ends inside a segment, because a restore resealed these events
	for _, position := range s.Group(size - 1) {
		if index, _ := s.Index(position); index < size {
			last = position
		}
	}
	return last, nil
}

func hashesToBytes(hashes []tlog.Hash) (list [][]byte) {
	for i := range hashes {
		list = append(list, hashes[i][:])
	}
	return list
}

// hashLeafGroups loads and hashes the events that a segment needs to compute the Merkle hashes around the given leaves. It
// reads from the database or the archive.
func (p *prover) hashLeafGroups(s *tree.Segment, leaves []int64) error {
	s.Forget()
	return p.eachEvent(leafGroupPositions(s, leaves), func(domain.Position) *tree.Segment { return s }, func(e *provableEvent) { s.Hash(&e.Event) })
}

func (p *prover) addInclusionPaths() error {
	for rest := p.events; len(rest) > 0; {
		s, err := p.segmentOf(rest[0].Index)
		if err != nil {
			return err
		}
		var leaves []int64
		for _, e := range rest {
			if e.Index < s.Size {
				leaves = append(leaves, e.Index)
			}
		}
		if err := p.hashLeafGroups(s, leaves); err != nil {
			return err
		}
		for i, index := range leaves {
			path, err := tlog.ProveRecord(p.treeSize, index, p)
			if err != nil {
				return err
			}
			rest[i].Path = hashesToBytes(path)
		}
		s.Forget()
		rest = rest[len(leaves):]
	}
	return nil
}
