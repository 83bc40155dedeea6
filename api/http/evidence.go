package httpapi

import (
	"net/http"

	"leat/api"
	"leat/eventstore"
	"leat/eventstore/domain"
)

var sinceParameter = queryParameter[int64]("since", "size of an older checkpoint; the response then has a consistency proof")

var getCheckpointDoc = operation{
	id: "getCheckpoint", summary: "Get the last signed checkpoint of the log, and the broker's public keys",
	query:     []parameter{sinceParameter},
	responses: okResponses[api.LogCheckpoint]("The checkpoint of the last seal."),
}

func (s *server) getCheckpoint(c *call) error {
	since := c.query.position("since")
	if c.query.err != nil {
		return c.query.err
	}
	last, err := s.Log.Store.Checkpoint(c.ctx(), int64(since))
	if err != nil {
		return err
	}
	return c.respond(http.StatusOK, CheckpointOf(&last))
}

// CheckpointOf returns a checkpoint as the API shows it.
func CheckpointOf(c *eventstore.SignedCheckpoint) api.LogCheckpoint {
	return api.LogCheckpoint{Checkpoint: c.Text, To: c.To, Digest: c.Digest, Consistency: c.Consistency, SinceTo: c.SinceTo, Keys: c.Keys}
}

var getProofDoc = operation{
	id: "getProof", summary: "Get the history of a message's lineage with inclusion proofs, for leat verify --proof",
	description: "The broker seals the log if necessary. Events of channels that the caller may not read are left out, " +
		"and the routing keys of other messages are withheld.",
	query:     []parameter{sinceParameter},
	responses: okResponses[api.Proof]("The proof."),
}

// maxProofEvents limits the number of events in a cryptographic proof of a message's history. The first events of each
// message do not count toward it.
const maxProofEvents = 10_000

func (s *server) getProof(c *call) error {
	id, err := messageIDParam(c)
	if err != nil {
		return err
	}
	req := eventstore.ProofRequest{MessageID: id, Since: int64(c.query.position("since"))}
	if c.query.err != nil {
		return c.query.err
	}
	family, err := s.Queries.FamilyHistory(c.ctx(), id, maxProofEvents)
	if err != nil {
		return err
	}
	s.hideUnreadableMessages(c, &family)
	if err := s.authorizeAndAuditRead(c, id, lineageChannels(&family)...); err != nil {
		return err
	}
	for _, m := range family.Members {
		for _, e := range m.Events {
			req.Events = append(req.Events, e.Position)
			if e.Kind == eventstore.MessageRedriven && e.Data == nil { // the event names a channel that the caller may not read
				req.WithoutData = append(req.WithoutData, e.Position)
			}
		}
	}
	proof, err := s.Log.Store.Prove(c.ctx(), req)
	if err != nil {
		return err
	}
	proof.Truncated = proof.Truncated || family.Truncated || len(family.Missing) > 0
	return c.respond(http.StatusOK, proof)
}

var listLogSegmentsDoc = operation{
	id: "listLogSegments", summary: "List the hashes and salts of the seals in a range of the log; leat archive stores them",
	query: []parameter{
		queryParameter[domain.Position]("from", "first position; required"),
		queryParameter[domain.Position]("to", "last position; required"),
	},
	responses: okResponses[api.LogSegments]("The first segments of the range. Continue after the last one until the list is empty."),
}

func (s *server) listLogSegments(c *call) error {
	from, to, err := positionRange(c)
	if err != nil {
		return err
	}
	page, err := s.Log.Store.ExportSegments(c.scanContext(), from-1, to)
	if err != nil {
		return err
	}
	return c.respond(http.StatusOK, api.LogSegments{Segments: page})
}
