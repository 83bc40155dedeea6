package evidence

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"leat/eventstore/domain"
)

// The broker may sign a new checkpoint while the proofs of a flow's messages are being collected. The proofs then have
// different checkpoints, and signatures alone do not show that these belong to the same log history. So this file links
// them with consistency proofs.

// Extension is a consistency proof between two checkpoints of a FlowProof.
type Extension struct {
	Checkpoint  string   `json:"checkpoint"`
	Since       int64    `json:"since"`       // size of the earlier checkpoint
	Consistency [][]byte `json:"consistency"` // RFC 6962 consistency proof, starting at the earlier checkpoint's tree size
}

// maxNewCheckpoints is how many new checkpoints may appear while a flow's consistency proofs are being collected.
const maxNewCheckpoints = 20

// addConsistencyProofs adds consistency proofs until every checkpoint is linked to the latest one.
func (p *FlowProof) addConsistencyProofs(prove func(id domain.MessageID, since int64) (*Proof, error)) error {
	open := map[int64]bool{}
	note := func(signed string) error {
		c, err := ParseCheckpoint(signed)
		open[c.Size] = true
		return err
	}
	for _, proof := range p.Proofs {
		if err := note(proof.Checkpoint); err != nil {
			return err
		}
	}
	for left := len(open) + maxNewCheckpoints; len(open) > 1; left-- {
		since := slices.Min(slices.Collect(maps.Keys(open)))
		later, err := prove(p.Proofs[0].MessageID, since)
		if later == nil || err != nil || left == 0 {
			return cmp.Or(err, errors.New("the log has changed too much while the proof was made: try again"))
		}
		delete(open, since)
		p.Extensions = append(p.Extensions, Extension{later.Checkpoint, since, later.Consistency})
		if err := note(later.Checkpoint); err != nil {
			return err
		}
	}
	return nil
}

// verifyLatestCheckpoint verifies that the consistency proofs in p.Extensions link every proof's checkpoint to the same latest
// checkpoint, and returns it.
func (p *FlowProof) verifyLatestCheckpoint(keys *Trusted, proofs []Verified) (Checkpoint, error) {
	open := map[int64]Checkpoint{} // checkpoints not yet linked to a later one, by tree size
	fits := func(c Checkpoint) bool {
		same, known := open[c.Size]
		open[c.Size] = c
		return c.Origin == proofs[0].Checkpoint.Origin && (!known || same == c)
	}
	for _, v := range proofs {
		if !fits(v.Checkpoint) {
			return Checkpoint{}, fmt.Errorf("the proof of message %d is from another log", v.MessageID)
		}
	}
	for _, x := range p.Extensions {
		c, err := keys.Open(x.Checkpoint)
		if err != nil {
			return Checkpoint{}, err
		}
		earlier, known := open[x.Since]
		if !known || c.Size <= x.Since || c.Extends(earlier, x.Consistency) != nil || !fits(c) {
			return Checkpoint{}, fmt.Errorf("its checkpoint of %d events does not extend one of %d events", c.Size, x.Since)
		}
		delete(open, x.Since)
	}
	sizes := slices.Sorted(maps.Keys(open))
	if len(sizes) > 1 {
		return Checkpoint{}, fmt.Errorf("nothing shows that its checkpoints of %d and %d events are of the same log", sizes[0], sizes[1])
	}
	return open[sizes[0]], nil
}
